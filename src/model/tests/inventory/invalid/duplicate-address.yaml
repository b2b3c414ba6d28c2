all:
  hosts:
    s01: {ansible_host: 10.0.0.5}
    s02: {ansible_host: 10.0.0.5, ansible_port: 22}
    s03: {ansible_host: 10.0.0.5, ansible_port: 2222}
    s04: {pooldeck_address: 10.1.0.4}
    s05: {pooldeck_address: 10.1.0.4}
    room7.example:
    s06: {ansible_host: Room7.example}
