# A web application on every worker behind the default ingress class, and a client.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: page}
spec:
  selector:
    matchLabels: {app: page}
  template:
    metadata:
      labels: {app: page}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - {name: page, image: "IMAGES/busybox:1", command: [httpd, -f, -p, "8080", -h, /www]}
---
apiVersion: v1
kind: Service
metadata: {name: page}
spec:
  selector: {app: page}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: page}
spec:
  tls: [{hosts: [app.test], secretName: app-tls}]
  rules:
    - host: app.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: page, port: {number: 80}}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - {name: client, image: "IMAGES/busybox:1", command: [sleep, "86400"]}
