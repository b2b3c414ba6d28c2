all:
  vars:
    pooldeck_zone: from-all
    ansible_user: from-all
    ansible_port: 1001
  children:
    site:
      vars: {pooldeck_zone: from-site, ansible_port: 1002}
      children:
        rack_a:
          vars: {pooldeck_zone: from-rack-a}
          hosts:
            s[01:03]:
        rack_b:
          hosts: {s04: , s05: {pooldeck_zone: from-host}}
    aardvark:
      vars: {ansible_port: 2001, pooldeck_expect_cores: 1}
      hosts: {s01: , s02: }
    zebra:
      vars: {ansible_port: 2002, pooldeck_expect_cores: 2}
      hosts: {s01: , s02: }
