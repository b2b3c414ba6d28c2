all:
  hosts:
    s01: {pooldeck_expect_memory: 384}
    s02: {pooldeck_expect_memory: lots}
    s03: {pooldeck_expect_cores: many}
    s04: {pooldeck_expect_cores: 0}
    s05: {pooldeck_expect_cores: 010}
    s06: {ansible_port: 70000}
    s07: {pooldeck_address: 10.0.0}
    s08: {pooldeck_use: maybe}
    s09: {pooldeck_zone: "rack a"}
    s10: {pooldeck_labels: {"-x": 1, y: "b c"}}
    s11: {pooldeck_labels: gpu}
    s12: {ansible_user: "-l root", ansible_host: "a b"}
    s13: {ansible_host: "ops:canary@10.0.0.5"}
    s14: {ansible_become: canary}
    s15: {ansible_host: 10.0.0.300}
