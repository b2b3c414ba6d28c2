# shellcheck shell=bash
# The application that runs while the create benchmarks reboot the workers. The caller sets `lab`.

# deploy_application CONTROL_PLANE REPLICAS: starts a Deployment of web servers, and returns when all are Ready.
deploy_application() {
  local admin=("${lab:?}" exec "$1" kubectl --kubeconfig /etc/kubernetes/admin.conf)
  "${admin[@]}" create -f - >/dev/null <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: page}
spec:
  replicas: $2
  selector: {matchLabels: {app: page}}
  template:
    metadata: {labels: {app: page}}
    spec:
      containers:
        - name: page
          image: ${LAB_NET:-10.77.0}.1:5000/busybox:1
          command: [sh, -c, 'trap exit TERM; httpd -f & wait']
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
END
  "${admin[@]}" rollout status deployment/page --timeout=120s >/dev/null
}
