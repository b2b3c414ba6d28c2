all:
  vars: {ansible_user: root}
  hosts:
    s01:
      ansible_user: !vault |
        $ANSIBLE_VAULT;1.1;AES256
        6162
