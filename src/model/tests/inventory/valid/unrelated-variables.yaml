# Variables that pooldeck does not read may contain lists, templates and duplicate keys.
all:
  vars:
    packages: [a, b, {c: d}]
    text: !unsafe "{{ not a template }}"
    nested: {a: 1, a: 2}
    template: "{% for x in y %}{{ x }}{% endfor %}"
    ? plain
    : still a word
  hosts:
    s01:
