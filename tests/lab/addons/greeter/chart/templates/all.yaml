apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: greeter}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: manual
  resources: {requests: {storage: 1Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: greeter}
spec:
  selector:
    matchLabels: {app: greeter}
  template:
    metadata:
      labels: {app: greeter}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: greeter
          image: {{ .Values.image }}
          command: [sh, -c, 'echo "$0" >/data/greeting && exec sleep 86400', {{ .Values.greeting | quote }}]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: greeter}}]
