all: {children: {web: {hosts: {s01: {pooldeck_use: true}}}}}
