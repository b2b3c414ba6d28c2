all:
  vars:
    pooldeck_proxmox:
      addresses: 10.0.0.200-10.0.0.220/24
      gateway: 10.0.1.1
      max_automatic_vms: 2
  hosts:
    s01:
      pooldeck_proxmox: {}
