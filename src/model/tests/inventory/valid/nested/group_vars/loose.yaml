pooldeck_zone: from-loose-file
