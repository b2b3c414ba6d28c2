pooldeck_zone: from-rack-b-folder
