all:
  vars:
    pooldeck_zone: "{{ rack }}"
    fine: "{{ rack }}"
  hosts:
    s01:
      ansible_host: "{{ inventory_hostname }}.example"
      ansible_user: !mine ops
      ansible_port: [22]
    s02: {ansible_user: "{{ ansible_user }}{{ ansible_user }}"}
    s03: {ansible_user: !unsafe "{{ inventory_hostname }}"}
    s04: {ansible_user: "{{ a if a is defined else 'b' }}"}
