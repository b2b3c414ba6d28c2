all:
  hosts: s01
  vars:
    pooldeck_kubernetes:
      version: 1.33
      package: https://x.example
      packages: http://mirror.example/apt
      packages_key: mirror.example/key
      colour: red
