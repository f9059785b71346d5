# The settings of a node, for 'kvctl serve --config'. Each is a flag of 'kvctl serve --help'.

# These two differ from node to node. The certificate must be for the name in advertise.
node-id: kv1
advertise: kv1.example.com:7470

# All three nodes, the same at each. They form the cluster together, and each finds it again after
# losing its disk. Without this line the node is a cluster by itself, which others can join.
seeds: [kv1.example.com:7470, kv2.example.com:7470, kv3.example.com:7470]

dir: /var/lib/kvstore
# A node that was taken out of the cluster joins again when it is started.
rejoin: true

# For other nodes, kvctl and Go clients.
listen: ":7470"
# For keys over HTTP, probes, metrics and the console.
http: ":7480"
# For Redis clients, give ":7479".
redis: "off"

tls-ca: /etc/kvstore/ca.crt
tls-cert: /etc/kvstore/tls.crt
tls-key: /etc/kvstore/tls.key
cluster-key-file: /etc/kvstore/cluster-key
token-file: /etc/kvstore/token
admin-token-file: /etc/kvstore/admin-token
# Tokens with fewer rights, such as that of Prometheus. A change of this file needs no restart.
grants: /etc/kvstore/grants.yaml

# The copies of a key go to different zones where that is possible.
#zone: rack-1

# Caches and buffers take a quarter of the memory, but no more than 1GiB unless this says so.
#memory-bytes: 4GiB

# Refuse excess calls, so that an overloaded CPU still serves the rest.
#max-calls: 1024

# Behind a load balancer: on SIGTERM, fail /readyz but go on serving until it has noticed.
#drain: 10s
