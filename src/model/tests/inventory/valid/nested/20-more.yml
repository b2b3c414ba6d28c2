zebra:
  vars:
    ansible_group_priority: 0
    pooldeck_expect_memory: 1GiB
aardvark:
  hosts: {s02: {pooldeck_expect_cores: 7}}
  vars: {ansible_group_priority: "10"}
loose:
  hosts: {s06: , s07: }
