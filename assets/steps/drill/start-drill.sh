# shellcheck shell=sh
# Deploys a drill's sample service and load generator, and waits for five seconds without errors.
# Runs on a control plane.
#
# POOLDECK_DRILL_NODE is rebooted later, and has one of the two replicas. POOLDECK_NODE has the other replica and the
# generator, and takes the evicted replica. The generator stops by itself after POOLDECK_LOAD_SECONDS.
# POOLDECK_URL replaces the sample service.
# The planner allows no character in it that is special in YAML or a pod's command.
#
# Facts: the official httpd image has `httpd` and `ab` in PATH and its files in /usr/local/apache2.
# With `nodeTaintsPolicy: Honor`, a cordoned node does not count as a topology domain.
# `matchFields` accepts one value per term.
# include: drill-lib
# include: drill-load.sh starting-pods.awk
check() {
    if [ "${POOLDECK_UNDONE:-0}" = 1 ]; then
        found=$(find_drill_remains 2>&1) || inconclusive "$found"
    else
        found=$(k get namespace "$(drill_namespace)" --ignore-not-found \
            -o 'jsonpath={.metadata.annotations.pooldeck/drill-started}' 2>&1) || inconclusive "$found"
    fi
    [ -n "$found" ] || unsatisfied 'the service is not under load'
}

apply() {
    create shared_objects
    if [ -z "${POOLDECK_URL:-}" ]; then
        say "deploying the sample service on $POOLDECK_DRILL_NODE and $POOLDECK_NODE"
        create service_objects
        expect replicas_are_ready 'the sample service did not start' \
            'check that both nodes have room for it and can pull `drill_image`'
    fi
    say "starting the load generator on $POOLDECK_NODE"
    create generator_pod
    expect load_succeeds "${POOLDECK_URL:-the sample service} does not answer reliably" \
        'check the service, cluster DNS, kube-proxy and NetworkPolicies; no server was interrupted'
    k_write 'record the start of the drill' \
        annotate namespace "$(drill_namespace)" --overwrite pooldeck/drill-started=true
}

undo() { delete_drill; }

# create FUNCTION: applies the objects that it prints.
create() {
    output=$("$1" | k apply --server-side --validate=false -f - 2>&1) ||
        retry_later "failed to create the drill's objects
$(say "$output" | grep -v 'serverside-applied$')" "check the cluster's admission policies and quotas"
}

# Describes a pod of the drill that is on its way to Ready. Returns 1 if there is none. The kubelet records an event for
# each stage of a pod's start, and repeats a Warning for as long as it fails.
starting_pod() {
    pod_query='{.metadata.name} {.metadata.uid}|{.status.phase}|{.metadata.deletionTimestamp}'
    pod_query=$pod_query'|{.status.conditions[?(@.type=="Ready")].status}'
    pod_query=$pod_query'|{.status.containerStatuses[*].state.waiting.reason}'
    pod_query=$pod_query'|{.status.containerStatuses[?(@.ready==false)].restartCount}'
    k_rows "$pod_query" pods -n "$(drill_namespace)" | awk -F '|' "$STARTING_PODS_AWK" |
        while read -r pod_name pod_uid; do
            # The warning about too many name servers is harmless.
            event=$(k_drill get events --field-selector "involvedObject.uid=$pod_uid,reason!=DNSConfigForming" \
                --sort-by=.metadata.resourceVersion -o 'jsonpath={range .items[-1:]}{.type} {.reason}{end}' \
                2>/dev/null) || :
            event=$(one_line "$event")
            [ "${event%% *}" != Warning ] || continue
            say "pod $(drill_namespace)/$pod_name is starting${event:+ (${event#Normal })}"
            break
        done | grep .
}

# expect CONDITION MESSAGE HINT: waits for 90 seconds, and longer while a pod is starting.
expect() {
    deadline=$(($(uptime_seconds) + 90))
    until "$1"; do
        if [ "$(uptime_seconds)" -ge "$deadline" ]; then
            ! starting=$(starting_pod) || keep_waiting "$starting"
            find_drill_namespace >/dev/null || retry_later 'cannot read from the API server'
            fail "$2
$(
                pod_warnings --field-selector "metadata.namespace=$(drill_namespace)"
                k_drill logs load --tail=3 2>/dev/null || :
            )" "$3"
        fi
        sleep 1
    done
}
replicas_are_ready() {
    columns='{.spec.nodeName} {.status.conditions[?(@.type=="Ready")].status}'
    nodes=$(k_rows "$columns" pods -n "$(drill_namespace)" -l app=sample) &&
        say "$nodes" | grep -qxF "$POOLDECK_DRILL_NODE True" && say "$nodes" | grep -qxF "$POOLDECK_NODE True"
}
load_succeeds() { [ "$(k_drill logs load --tail=5 2>/dev/null | grep -cE '^window [0-9]+ [1-9][0-9]* 0( |$)')" = 5 ]; }

httpd_conf() {
    cat <<'EOT'
ServerRoot /usr/local/apache2
LoadModule mpm_event_module modules/mod_mpm_event.so
LoadModule authz_core_module modules/mod_authz_core.so
<IfModule !unixd_module>
LoadModule unixd_module modules/mod_unixd.so
</IfModule>
ServerName sample
Listen 8080
StartServers 1
PidFile /tmp/httpd.pid
ErrorLog /dev/stderr
DocumentRoot /usr/local/apache2/htdocs
EOT
}

# Both kinds of pod meet the `restricted` Pod Security Standard. Keep the requests in sync with
# src/planner/src/ops/drill.rs.
pod_defaults='automountServiceAccountToken: false, volumes: [{name: config, configMap: {name: config}}],
  securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, seccompProfile: {type: RuntimeDefault}}'
container_defaults="image: \"${POOLDECK_DRILL_IMAGE:-}\", imagePullPolicy: IfNotPresent, \
volumeMounts: [{name: config, mountPath: /drill}],
  resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {cpu: 500m, memory: 128Mi}},
  securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}"
on_node() { say "{matchFields: [{key: metadata.name, operator: In, values: [\"$1\"]}]}"; }

shared_objects() {
    cat <<EOT
apiVersion: v1
kind: Namespace
metadata:
  name: $(drill_namespace)
  labels: {app.kubernetes.io/managed-by: pooldeck, pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config, namespace: $(drill_namespace)}
data:
  httpd.conf: |
$(httpd_conf | sed 's/^/    /')
  load.sh: |
$(printf %s "$DRILL_LOAD_SH" | sed 's/^/    /')
EOT
}

# The preStop delay lets kube-proxy remove an evicted replica first, so errors point to the cluster and not to the
# sample.
service_objects() {
    cat <<EOT
apiVersion: v1
kind: Service
metadata: {name: sample, namespace: $(drill_namespace)}
spec: {selector: {app: sample}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sample, namespace: $(drill_namespace)}
spec: {replicas: 2, selector: {matchLabels: {app: sample}}, template: {metadata: {labels: {app: sample}}, spec: {
  $pod_defaults, terminationGracePeriodSeconds: 10,
  tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}],
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {
    nodeSelectorTerms: [$(on_node "$POOLDECK_DRILL_NODE"), $(on_node "$POOLDECK_NODE")]}}},
  topologySpreadConstraints: [{topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule,
    nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: sample}}}],
  containers: [{name: httpd, command: [httpd, -DFOREGROUND, -f, /drill/httpd.conf], $container_defaults,
    readinessProbe: {httpGet: {path: /index.html, port: 8080}, periodSeconds: 2},
    lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}}]}}}
EOT
}

generator_pod() {
    cat <<EOT
apiVersion: v1
kind: Pod
metadata: {name: load, namespace: $(drill_namespace)}
spec: {nodeName: "$POOLDECK_NODE", restartPolicy: Never, terminationGracePeriodSeconds: 1, $pod_defaults,
  containers: [{name: ab, command: [sh, /drill/load.sh, "${POOLDECK_URL:-http://sample/index.html}",
    "$POOLDECK_LOAD_SECONDS", "$POOLDECK_RATE", "$POOLDECK_CONCURRENCY"], $container_defaults}]}
EOT
}
