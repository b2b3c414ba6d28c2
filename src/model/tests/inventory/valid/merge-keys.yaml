all:
  vars:
    defaults: &defaults
      pooldeck_use: true
      pooldeck_zone: a
    others: &others
      pooldeck_zone: z
      ansible_user: ops
  hosts:
    s01: {<<: *defaults}
    s02: {<<: [*defaults, *others], pooldeck_zone: b}
    s03: *defaults
    s04:
      <<: *defaults
      <<: *others
