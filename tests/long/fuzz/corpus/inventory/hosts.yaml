# An example fleet: the names and addresses are made up, put your own in their place.
#
# Ansible reads this folder as well (`ansible-inventory -i inventory --list`). pooldeck reads what it needs
# of it (how to reach a server, and the keys that begin with `pooldeck_`), leaves everything else alone and
# never writes here. `pooldeck inventory check` names every mistake with its line.
all:
  children:
    # Servers of one zone may fail together: a rack, a room, a power line.
    rack_a:
      vars:
        pooldeck_zone: a
      hosts:
        # A range, as in Ansible: example-a01, example-a02, example-a03.
        example-a[01:03]:
    rack_b:
      vars:
        pooldeck_zone: b
      hosts:
        example-b01:
          ansible_host: 192.0.2.21
        example-b02:
          ansible_host: 192.0.2.22
          # The node's address, where it is not the one that SSH arrives at.
          pooldeck_address: 198.51.100.22
          # Become labels of its node.
          pooldeck_labels:
            gpu: none
    # Shown and watched, and never touched: it is not offered.
    services:
      hosts:
        example-ldap:
          ansible_host: 192.0.2.9
          pooldeck_use: false
