# Three nodes in any namespace. They need the secret "kvstore"; README.md has the commands.

# This service gives each pod its name. Nodes must find each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: kvstore-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kvstore}
  ports:
    - {name: nodes, port: 7470}
---
# This one is for applications, and leads only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvstore
spec:
  selector: {app: kvstore}
  ports:
    - {name: nodes, port: 7470}
    - {name: https, port: 7480}
    - {name: redis, port: 7479}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvstore
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kvstore}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvstore
spec:
  # The number of pods is left to 'kubectl scale'. With one here, each 'kubectl apply' would go back to it,
  # and end members that have not left.
  serviceName: kvstore-nodes
  # No node is ready alone, so they start together. An update still takes one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kvstore}
  template:
    metadata:
      labels: {app: kvstore}
    spec:
      # The hook, the drain, and time to close.
      terminationGracePeriodSeconds: 180
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        # Two nodes on one machine fail together. To try it on one machine, remove this.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: kvstore}
      containers:
        - name: kvstore
          image: your-registry/kvstore:1
          args: [serve]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KVSTORE_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: DOMAIN
              value: kvstore-nodes.$(NAMESPACE).svc.cluster.local
            - name: KVSTORE_ADVERTISE
              value: $(KVSTORE_NODE_ID).$(DOMAIN):7470
            # The first three pods form the cluster, and further ones join it.
            - name: KVSTORE_SEEDS
              value: kvstore-0.$(DOMAIN):7470,kvstore-1.$(DOMAIN):7470,kvstore-2.$(DOMAIN):7470
            # A pod that has left keeps its volume, and comes back with it when you scale up.
            - {name: KVSTORE_REJOIN, value: "true"}
            # Requests still arrive for a moment after a pod was taken out of the service.
            - {name: KVSTORE_DRAIN, value: 5s}
            # Refuse excess calls, so that an overloaded CPU still serves the rest.
            # - {name: KVSTORE_MAX_CALLS, value: "1024"}
            - {name: KVSTORE_LISTEN, value: ":7470"}
            - {name: KVSTORE_HTTP, value: ":7480"}
            - {name: KVSTORE_REDIS, value: ":7479"}
            # kvctl takes the files from these variables too, in the hook and under 'kubectl exec'.
            - {name: KVSTORE_TLS_CA, value: /etc/kvstore/ca.crt}
            - {name: KVSTORE_TLS_CERT, value: /etc/kvstore/tls.crt}
            - {name: KVSTORE_TLS_KEY, value: /etc/kvstore/tls.key}
            - {name: KVSTORE_CLUSTER_KEY_FILE, value: /etc/kvstore/cluster-key}
            - {name: KVSTORE_TOKEN_FILE, value: /etc/kvstore/token}
            - {name: KVSTORE_ADMIN_TOKEN_FILE, value: /etc/kvstore/admin-token}
            - {name: KVSTORE_GRANTS, value: /etc/kvstore/grants.yaml}
          ports:
            - {name: nodes, containerPort: 7470}
            - {name: https, containerPort: 7480}
            - {name: redis, containerPort: 7479}
          # The port opens when the node has read its log, for which it gets ten minutes.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # This does not fail for a lost majority or a full disk, which a restart would not cure.
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            # The hook never leaves the cluster: it cannot tell a restart from scaling down.
            preStop:
              exec:
                command: [kvctl, wait, --safe-to-stop, --timeout, 2m]
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvstore}
            - {name: secrets, mountPath: /etc/kvstore, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: kvstore, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
