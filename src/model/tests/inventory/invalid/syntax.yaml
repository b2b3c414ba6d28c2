all:
  hosts:
    s01: {ansible_host: 10.0.0.5
    s02:
