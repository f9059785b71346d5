# Instances find each other through this service, so it lists them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: shop-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: shop}
  ports:
    - {name: nodes, port: 7470}
---
# This port also answers /livez and /readyz. Let an Ingress route only the shop's own paths to it.
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app: shop}
  ports:
    - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
