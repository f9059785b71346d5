# One pod that restores the archive of the running shop, to show that this works. docs/backup.md has the commands.
# It has no KVSTORE_ARCHIVE, no seeds, no cluster key and another label than the shop's pods. So it only reads the
# archive, and neither joins the cluster nor gets its requests. The program must open the bucket as docs/deploying.md shows.
apiVersion: v1
kind: Pod
metadata:
  name: shop-rehearsal
  labels: {app: shop-rehearsal}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    fsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: shop
      image: your-registry/shop:1
      env:
        - {name: KVSTORE_HTTP, value: ":8080"}
        - {name: KVSTORE_DIR, value: /data}
        - {name: KVSTORE_RESTORE_FROM, value: "s3://your-bucket/shop?region=eu-west-1"}
        - {name: KVSTORE_ARCHIVE_KEY_FILE, value: /etc/shop/archive-key}
        - {name: AWS_SHARED_CREDENTIALS_FILE, value: /etc/shop/aws}
        - {name: KVSTORE_ADMIN_TOKEN_FILE, value: /etc/shop/admin-token}
      ports:
        - {name: http, containerPort: 8080}
      readinessProbe:
        httpGet: {path: /readyz, port: http}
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
    # This needs room for all data of the cluster.
    - name: data
      emptyDir: {}
