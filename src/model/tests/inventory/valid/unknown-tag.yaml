# Ansible rejects this file, but pooldeck ignores tags in variables it does not read.
all:
  vars:
    secret: !mine {x: 1}
  hosts:
    s01:
