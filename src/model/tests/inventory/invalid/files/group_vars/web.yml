pooldeck_usee: true
