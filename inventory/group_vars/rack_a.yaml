# Report an alert if a server has less hardware than this, for example after a DIMM failure.
# Pools are always sized from the probed values.
pooldeck_expect_cores: 32
pooldeck_expect_memory: 128GB
