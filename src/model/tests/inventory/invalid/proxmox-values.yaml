all:
  vars:
    pooldeck_zone: "{{ inventory_hostname }}"
    pooldeck_proxmox:
      url: http://pve.example.org:8006
      token_id: pooldeck@pve!captain=canary
      token_secret: canary
      insecure: true
      memory: 512MiB
      addresses: 10.0.0.200-10.0.1.20/24
      ssh_public_keys: "-----BEGIN OPENSSH PRIVATE KEY----- canary"
      max_automatic_vms: -1
