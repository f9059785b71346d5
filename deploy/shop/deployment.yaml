# The service shop without volumes: its data lasts as long as instances run. Scale it to three or more.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  # An owner needs its successor before it stops.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      # For another period than 30 s, set KVSTORE_STOP_WITHIN too.
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        # Any two instances may become owners, and on one machine they would fail together.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: shop}
      containers:
        - name: shop
          image: your-registry/shop:1
          env:
            - name: KVSTORE_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: KVSTORE_HTTP, value: ":8080"}
            # No Service leads to this port, which has the status, the metrics and the console.
            - {name: KVSTORE_ADMIN_HTTP, value: ":8081"}
            # Requests still arrive for a moment after SIGTERM.
            - {name: KVSTORE_DRAIN, value: 3s}
            - {name: KVSTORE_DIR, value: /data}
            # Three pods store the data. Any others only forward calls.
            - {name: KVSTORE_OWNERS, value: "3"}
            # An emptyDir ends with its pod, so an owner must hand its data over.
            - {name: KVSTORE_PERSISTENT, value: "false"}
            - {name: KVSTORE_LISTEN, value: ":7470"}
            - {name: KVSTORE_ADVERTISE, value: auto}
            - {name: KVSTORE_SEEDS, value: "dns://shop-nodes:7470"}
            # Remove this after the first deploy, so that no second cluster can be formed. With archive.patch, keep it.
            - {name: KVSTORE_EXPECT, value: "3"}
            - {name: KVSTORE_CLUSTER_KEY_FILE, value: /etc/shop/cluster-key}
            # kvctl, /status, /metrics and the console need this, and it cannot be added once the majority is lost.
            - {name: KVSTORE_ADMIN_TOKEN_FILE, value: /etc/shop/admin-token}
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 8081}
          # In a flood, probes of the other port would wait behind its callers.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 1
            failureThreshold: 600
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            # A pod is created as soon as an old one gets SIGTERM, but hears of that one's handover only after its drain
            # and its last requests. If it were ready sooner, a deploy or an eviction would go on to the next owner.
            initialDelaySeconds: 10
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/shop, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: shop, defaultMode: 0440}
        - name: data
          emptyDir: {}
