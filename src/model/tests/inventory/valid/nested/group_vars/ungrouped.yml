pooldeck_zone: from-ungrouped-file
