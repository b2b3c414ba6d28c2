all:
  hosts:
    s01: {pooldeck_zone: a, pooldeck_zone: b}
    s01: {}
    s[01:02]: {}
  children:
    web: {hosts: {s03: {ansible_host: 10.0.0.3}}}
    lab: {hosts: {s03: {pooldeck_use: true}}}
    web: {}
more: {hosts: {s03: {pooldeck_use: false}, s04: {pooldeck_zone: a, pooldeck_zone: b}}}
