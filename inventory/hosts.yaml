# An example inventory. Replace the names and addresses with your own, then run
# `pooldeck inventory check`. See docs/reference/configuration.md for all variables.
#
# Ansible reads the same directory: `ansible-inventory -i inventory --list`.
all:
  children:
    rack_a:
      vars:
        # A failure domain, such as a rack or power circuit.
        pooldeck_zone: a
      hosts:
        # Expands to example-a01, example-a02 and example-a03.
        example-a[01:03]:
    rack_b:
      vars:
        pooldeck_zone: b
      hosts:
        example-b01:
          ansible_host: 192.0.2.21
        example-b02:
          ansible_host: 192.0.2.22
          # The node IP, if it differs from the SSH address.
          pooldeck_address: 198.51.100.22
          # Kubernetes node labels.
          pooldeck_labels:
            gpu: none
    services:
      hosts:
        # Monitored, but never changed.
        example-ldap:
          ansible_host: 192.0.2.9
          pooldeck_use: false
