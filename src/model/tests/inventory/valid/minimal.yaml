# The smallest inventory with an enabled server.
all:
  hosts:
    s01: {pooldeck_use: true}
