all:
  hosts:
    s01.room7.example:
      ansible_host: 10.0.0.5
      ansible_port: 2222
      ansible_user: ops
      ansible_ssh_private_key_file: ~/.ssh/room7
      ansible_become: yes
      ansible_connection: ssh
      ansible_become_password: !vault |
        $ANSIBLE_VAULT;1.1;AES256
        6162
      pooldeck_become_password_env: SUDO_PASSWORD
      http_port: 80
      motd: "{{ lookup('file', 'motd') }}"
      pooldeck_use: "true"
      pooldeck_zone: rack-a
      pooldeck_labels:
        gpu: true
        example.org/rack: "7"
      pooldeck_expect_cores: 96
      pooldeck_expect_memory: 384GiB
      pooldeck_address: 10.1.0.5
      pooldeck_kubernetes:
        version: 1.37.3
        packages: http://10.77.0.1/apt
        packages_key: https://mirror.example/key
        images: 10.77.0.1:5000
        insecure_registry: true
        packages_key_fingerprint: de15 b144 86cd 377b 9e87  6e1a 2346 54da 9a29 6436
        allow_unsigned_packages: false
