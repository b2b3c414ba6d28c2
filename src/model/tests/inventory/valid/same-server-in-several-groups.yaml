all:
  children:
    rack1: {hosts: {s01: {ansible_host: 10.0.0.1}}}
    databases: {hosts: {s01: , s02: {ansible_host: 10.0.0.2}}}
    loaners: {hosts: s02, vars: {pooldeck_use: true}}
