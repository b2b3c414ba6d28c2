all:
  vars:
    pooldeck_zoen: a
  hosts:
    s01:
      pooldeck_usee: true
      pooldeck_lables: {}
      pooldeck_colour: red
