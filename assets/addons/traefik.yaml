name: traefik
version: v3.7.20
description: Ingress controller with TLS
provides: [ingress]
requires: ['{% if settings.service_type == "LoadBalancer" %}load-balancer{% endif %}']
class: traefik
settings:
  address:
    type: address
    description: fixed address of the ingress Service
    default: ""
  replicas:
    type: integer
    description: number of pods, at least 1
    pattern: "[1-9][0-9]*"
    default: 2
  service_type:
    description: how the controller is exposed
    default: LoadBalancer
    choices: [LoadBalancer, NodePort]
  redirect_to_https:
    type: boolean
    description: answer HTTP requests with a redirect
    default: true
  default_class:
    type: boolean
    description: also serve Ingresses that name no class
    default: true
images:
  - docker.io/library/traefik:v3.7.20
wait:
  - resource: service/traefik
    namespace: traefik
    for: 'jsonpath={{ "{.status.loadBalancer.ingress}" if settings.service_type == "LoadBalancer" else "{.spec.clusterIP}" }}'
template: |
  apiVersion: v1
  kind: Namespace
  metadata:
    name: traefik
    labels: {pod-security.kubernetes.io/enforce: restricted}
  ---
  apiVersion: v1
  kind: ServiceAccount
  metadata: {name: traefik, namespace: traefik}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: traefik}
  rules:
    - apiGroups: [""]
      resources: [services, secrets, nodes, namespaces, configmaps]
      verbs: [get, list, watch]
    - apiGroups: [discovery.k8s.io]
      resources: [endpointslices]
      verbs: [get, list, watch]
    - apiGroups: [networking.k8s.io]
      resources: [ingresses, ingressclasses]
      verbs: [get, list, watch]
    - apiGroups: [networking.k8s.io]
      resources: [ingresses/status]
      verbs: [update]
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: traefik}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
  subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
  ---
  apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata:
    name: traefik
    annotations: {ingressclass.kubernetes.io/is-default-class: "{{ settings.default_class | tojson }}"}
  spec: {controller: traefik.io/ingress-controller}
  ---
  apiVersion: v1
  kind: Service
  metadata:
    name: traefik
    namespace: traefik
    {% if settings.address %}
    annotations: {metallb.io/loadBalancerIPs: "{{ settings.address }}"}
    {% endif %}
  spec:
    type: {{ settings.service_type }}
    # Keeps client addresses, and never forwards to a pod on a failed node.
    externalTrafficPolicy: {{ "Local" if settings.service_type == "LoadBalancer" else "Cluster" }}
    selector: {app.kubernetes.io/name: traefik}
    ports:
      - {name: http, port: 80, targetPort: http}
      - {name: https, port: 443, targetPort: https}
  ---
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: traefik, namespace: traefik}
  spec:
    replicas: {{ settings.replicas }}
    selector:
      matchLabels: {app.kubernetes.io/name: traefik}
    template:
      metadata:
        labels: {app.kubernetes.io/name: traefik}
        annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
      spec:
        serviceAccountName: traefik
        priorityClassName: system-cluster-critical
        # Replicas go to different nodes while there are any. Cordoned and failed nodes do not count.
        topologySpreadConstraints:
          - maxSkew: 1
            topologyKey: kubernetes.io/hostname
            whenUnsatisfiable: DoNotSchedule
            nodeTaintsPolicy: Honor
            matchLabelKeys: [pod-template-hash]
            labelSelector:
              matchLabels: {app.kubernetes.io/name: traefik}
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: traefik
            image: docker.io/library/traefik:v3.7.20
            args:
              - --entrypoints.web.address=:8000
              - --entrypoints.websecure.address=:8443
              - --entrypoints.websecure.http.tls=true
              # Keeps serving until the load balancer has noticed that the pod is terminating.
              - --entrypoints.websecure.transport.lifecycle.requestacceptgracetimeout=5s
              - --entrypoints.web.transport.lifecycle.requestacceptgracetimeout=5s
              {% if settings.redirect_to_https %}
              - --entrypoints.web.http.redirections.entrypoint.to=:443
              # ACME challenges must be answered over HTTP.
              - --entrypoints.web.allowacmebypass=true
              {% endif %}
              - --providers.kubernetesingress=true
              - --providers.kubernetesingress.ingressendpoint.publishedservice=traefik/traefik
              - --ping=true
              - --metrics.prometheus=true
              - --global.checknewversion=false
              - --global.sendanonymoususage=false
            ports:
              - {name: http, containerPort: 8000}
              - {name: https, containerPort: 8443}
              - {name: internal, containerPort: 8080}
            readinessProbe:
              httpGet: {path: /ping, port: internal}
              periodSeconds: 3
              timeoutSeconds: 3
            livenessProbe:
              httpGet: {path: /ping, port: internal}
              initialDelaySeconds: 30
              timeoutSeconds: 5
            resources:
              requests: {cpu: 50m, memory: 64Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL]}
            terminationMessagePolicy: FallbackToLogsOnError
