all:
  hosts:
    no: {}
    y: {}
    "off": {}
    Web_01: {}
    12: {}
    "-oProxyCommand=x": {}
    web-01: {}
  children:
    on: {hosts: {s02: }}
    1.5: {}
