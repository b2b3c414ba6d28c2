pooldeck_zone: never, the first one counts
