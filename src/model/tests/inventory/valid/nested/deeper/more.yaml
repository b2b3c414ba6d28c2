all: {hosts: {alone: }}
