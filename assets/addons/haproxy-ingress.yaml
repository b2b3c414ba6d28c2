name: haproxy-ingress
version: v3.2.11
description: Ingress controller with TLS, as an alternative to Traefik
unverified: true
provides: [ingress]
requires: ['{% if settings.service_type == "LoadBalancer" %}load-balancer{% endif %}']
class: haproxy
settings:
  address:
    type: address
    description: fixed address of the ingress Service
    default: ""
  replicas:
    type: integer
    description: number of pods, at least 1; each requests 2 GiB of memory
    pattern: "[1-9][0-9]*"
    default: 2
  service_type:
    description: how the controller is exposed
    default: LoadBalancer
    choices: [LoadBalancer, NodePort]
  default_class:
    type: boolean
    description: also serve Ingresses that name no class
    default: true
images:
  - docker.io/haproxytech/kubernetes-ingress:3.2.11
manifests:
  - url: https://raw.githubusercontent.com/haproxytech/kubernetes-ingress/v3.2.11/deploy/haproxy-ingress.yaml
    sha256: ee2a4c98d2b7544eae0b46c3be3f7e4bd56434aecf75613a9ee93b508cfc9b8a
# Upstream's manifest runs the latest image and publishes the statistics port.
patches: |
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: haproxy-kubernetes-ingress, namespace: haproxy-controller}
      spec:
        replicas: {{ settings.replicas }}
        template:
          spec:
            topologySpreadConstraints:
              - maxSkew: 1
                topologyKey: kubernetes.io/hostname
                whenUnsatisfiable: DoNotSchedule
                nodeTaintsPolicy: Honor
                matchLabelKeys: [pod-template-hash]
                labelSelector:
                  matchLabels: {run: haproxy-ingress}
            containers:
              - name: haproxy-ingress
                image: docker.io/haproxytech/kubernetes-ingress:3.2.11
                args:
                  - --configmap=haproxy-controller/haproxy-kubernetes-ingress
                  - --publish-service=haproxy-controller/haproxy-kubernetes-ingress
                  - --ingress.class=haproxy
                readinessProbe:
                  httpGet: {path: /healthz, port: 1042}
  - patch: |
      apiVersion: v1
      kind: Service
      metadata:
        name: haproxy-kubernetes-ingress
        namespace: haproxy-controller
        {% if settings.address %}
        annotations: {metallb.io/loadBalancerIPs: "{{ settings.address }}"}
        {% endif %}
      spec:
        type: {{ settings.service_type }}
        externalTrafficPolicy: {{ "Local" if settings.service_type == "LoadBalancer" else "Cluster" }}
        ports:
          - {port: 1024, protocol: TCP, $patch: delete}
template: |
  apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata:
    name: haproxy
    annotations: {ingressclass.kubernetes.io/is-default-class: "{{ settings.default_class | tojson }}"}
  spec: {controller: haproxy.org/ingress-controller/haproxy}
wait:
  - resource: service/haproxy-kubernetes-ingress
    namespace: haproxy-controller
    for: 'jsonpath={{ "{.status.loadBalancer.ingress}" if settings.service_type == "LoadBalancer" else "{.spec.clusterIP}" }}'
