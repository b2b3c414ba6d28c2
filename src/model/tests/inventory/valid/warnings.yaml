all:
  host: {}
  children:
    web: [s02, s03]
    lab: {anything: 1, hosts: {s01: {ansible_user: first}}}
  hosts:
    s01:
      pooldeck_use: true
      ansible_user: last
      ansible_password: canary
      ansible_become_method: doas
      ansible_host_key_checking: false
      ansible_ssh_executable: tsh
      ansible_ssh_common_args: >-
        -CA -o ControlPersist=60s -o stricthostkeychecking=accept-new -o "UserKnownHostsFile /dev/null"
        -o ProxyCommand="ssh -o StrictHostKeyChecking=no -o Port=2 -W %h:%p gate"
    S01:
    s02: {pooldeck_use: true}
    alias: {ansible_host: s02}
    twice: {ansible_user: first}
    twice: {ansible_port: 2}
    bad-zone: {pooldeck_zone: a b, pooldeck_lables: {}}
    bad-port: {ansible_port: ssh}
    undefined: {ansible_host: "{{ address }}"}
    windows: {ansible_connection: winrm}
