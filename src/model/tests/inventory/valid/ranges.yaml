all:
  vars: {pooldeck_use: true}
  children:
    racks:
      hosts:
        node[08:11]:
        r[a:b]-[1:2]:
        step[0:10:5]:2222:
