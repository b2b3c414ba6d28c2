all:
  vars:
    net: {prefix: 192.0.2, ports: [22, 2201]}
    ansible_user: "{{ login | default('OPS') | lower }}"
  hosts:
    gate: {ansible_host: "{{ net.prefix ~ '.' ~ octet }}", octet: 1}
    ash.wood:
      login: "keeper{{ lookup('env', 'POOLDECK_UNSET') }}"
      ansible_host: "{{ inventory_hostname_short }}.example"
      ansible_port: "{{ net['ports'][1] }}"
      ansible_private_key_file: "{{ inventory_dir }}/id"
      ansible_ssh_common_args: -J {{ ansible_user }}@{{ hostvars['gate'].ansible_host }}
