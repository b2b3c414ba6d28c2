all:
  pooldeck_use: true
  host: {s01: }
  children:
    web: [s02, s03]
    lab: {children: {web2: {children: {lab: }}}, hosts: [s04], anything: 1}
