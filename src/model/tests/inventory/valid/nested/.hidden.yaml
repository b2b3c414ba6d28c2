not: [yaml, for, us
