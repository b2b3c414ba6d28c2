ansible_host: 10.9.9.44
