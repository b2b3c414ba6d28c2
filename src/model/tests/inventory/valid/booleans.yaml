all:
  vars: {ansible_become: On}
  hosts:
    a: {pooldeck_use: yes}
    b: {pooldeck_use: "Yes"}
    c: {pooldeck_use: 1}
    d: {pooldeck_use: y}
    e: {pooldeck_use: no}
    f: {pooldeck_use: ~}
    g: {pooldeck_use: OFF, ansible_become: "False"}
