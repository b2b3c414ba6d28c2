all:
  hosts:
    s01:
      ansible_host: !vault |
        $ANSIBLE_VAULT;1.1;AES256
        3965
      pooldeck_use: true
    s02:
      pooldeck_use: true
      pooldeck_zone: [row, 1]
    s03:
      pooldeck_use: true
      pooldeck_zone: ""
