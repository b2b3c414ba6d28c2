# Faults are errors only on enabled hosts. This applies to every single-file case here.
pooldeck_use: true
