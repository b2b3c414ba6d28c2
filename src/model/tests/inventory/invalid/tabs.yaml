all:
	hosts:
