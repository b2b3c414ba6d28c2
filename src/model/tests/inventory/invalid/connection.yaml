all:
  hosts:
    s01: {ansible_connection: local}
    s02: {ansible_ssh_common_args: -o ProxyCommand=ssh gate}
    s03: {ansible_ssh_common_args: -o "ProxyCommand sshpass -p canary ssh gate"}
    s04: {ansible_ssh_common_args: -J gate, ansible_host: $(reboot)}
