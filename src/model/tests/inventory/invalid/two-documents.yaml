all: {hosts: {s01: }}
---
all: {hosts: {s02: }}
