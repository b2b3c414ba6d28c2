pooldeck_zone: from-host-vars
