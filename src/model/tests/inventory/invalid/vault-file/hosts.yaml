all: {hosts: {s01: }}
