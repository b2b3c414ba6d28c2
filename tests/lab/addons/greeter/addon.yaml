name: greeter
version: 1.0.0
description: A local Helm chart with a volume
settings:
  image:
    description: a BusyBox image
  greeting:
    description: the text to serve
    default: hello
helm:
  chart: {name: ./chart, version: 1.0.0}
  namespace: greeter
  values: |
    image: {{ settings.image | tojson }}
    greeting: {{ settings.greeting | tojson }}
