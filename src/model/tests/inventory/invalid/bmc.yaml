all:
  vars:
    pooldeck_use: true
  hosts:
    s01:
      pooldeck_bmc: {address: "https://root:hunter2@bmc1", username: root, password_env: BMC}
    s02:
      pooldeck_bmc: {address: "http://bmc2", username: root, password_env: BMC}
    s03:
      pooldeck_bmc: {address: "ipmi://bmc3", username: root, password: hunter2}
    s04:
      pooldeck_bmc: {address: "ipmi://bmc4", username: root, password_env: BMC, insecure: true}
    s05:
      pooldeck_bmc: {username: root, password_env: BMC}
