# A job for a Prometheus that runs in Kubernetes, beside alerts.yml of contrib/monitoring. Its service account must be
# allowed to list and watch the pods of the shop's namespace. Put that namespace in the place of "default".
rule_files: [alerts.yml]
scrape_configs:
  - job_name: shop
    scrape_interval: 15s
    # This file has the token of KVSTORE_METRICS_TOKEN_FILE: see docs/deploying.md. The admin token works too.
    authorization: {credentials_file: shop/token}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [default]}
        selectors: [{role: pod, label: app=shop}]
    relabel_configs:
      # Pods that are not ready stay in, since their metrics tell why.
      - {action: keep, source_labels: [__meta_kubernetes_pod_container_port_name], regex: admin}
      - {action: drop, source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed}
      # The name of a pod outlasts its address.
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
