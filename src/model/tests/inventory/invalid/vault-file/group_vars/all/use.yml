pooldeck_use: true
