all:
  hosts:
    bay: {ansible_ssh_common_args: "", ansible_ssh_extra_args: -p 9}
