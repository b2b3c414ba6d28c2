all: &all
  children: {x: *all}
