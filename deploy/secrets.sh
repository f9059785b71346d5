#!/bin/sh
# Makes what a cluster needs to keep strangers out, in the directory DIR:
#
#   deploy/secrets.sh DIR NAME...
#
#   DIR/ca.key   the key of a new certificate authority; no node needs it
#   DIR/node/    ca.crt, tls.crt, tls.key, cluster-key, token, admin-token, metrics-token and
#                grants.yaml, for every node
#
# The certificate lasts a year. It is for the given host names or IP addresses, and for loopback,
# where hooks and health checks ask their own node. To renew it or to add a name, run the script
# again with all names: everything else stays as it is. It needs OpenSSL 3.
set -eu
if [ $# -lt 2 ]; then
	echo "usage: $0 DIR NAME..., where the names are those by which nodes and clients reach the nodes" >&2
	exit 2
fi
dir=$1
shift

names=DNS:localhost,IP:127.0.0.1
for name in "$@"; do
	case $name in
	'' | *[!-A-Za-z0-9.*:]* | *.*:* | *[g-zG-Z]*:*)
		echo "$0: '$name' is no host name or IP address; give each as an argument of its own, without a port" >&2
		exit 2
		;;
	*:*) names=$names,IP:$name ;;
	*[!0-9.]*) names=$names,DNS:$name ;;
	*) names=$names,IP:$name ;;
	esac
done

# The openssl of macOS is LibreSSL, which cannot sign in this way. Nor can OpenSSL 1.
version=$(openssl version 2>/dev/null) || version="not installed"
case $version in
"OpenSSL "[3-9].* | "OpenSSL "[1-9][0-9].*) ;;
*)
	echo "$0: this needs OpenSSL 3, and openssl is $version; on a Mac, run 'brew install openssl' and put its bin directory first in PATH" >&2
	exit 2
	;;
esac

# DIR keeps other users out. The files below it are readable, since Compose hands them to a
# container with the owner and mode that they have here.
umask 077
mkdir -p "$dir"
cd "$dir"
if [ ! -e node ] && [ -n "$(ls -A | grep -vxF .DS_Store)" ]; then
	echo "$0: $dir holds other files; name a directory for the secrets alone" >&2
	exit 2
fi
chmod 700 .
mkdir -p node

for secret in cluster-key token admin-token metrics-token; do
	[ -s "node/$secret" ] || openssl rand -hex 32 >"node/$secret"
done
[ -s node/grants.yaml ] || cat >node/grants.yaml <<EOF
# Tokens with less than all rights: see docs/security.md. Give every node the same file.
# This one has no prefixes, so it sees the status and the metrics, and no key.
- name: prometheus
  tokens: ["$(cat node/metrics-token)"]
# Add grants above the three dots, which tell a node that the file is whole.
...
EOF
newkey() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:named_curve -out "$1"; }
# LibreSSL has left keys that spell their curve out. No node can have used them, since Go cannot read them.
usable() { [ -s "$2" ] && ! openssl "$1" -in "$2" -noout -text | grep -q 'Field Type:'; }
if ! usable x509 node/ca.crt; then
	newkey ca.key
	openssl req -x509 -key ca.key -days 3650 -subj "/CN=kvstore authority" \
		-addext keyUsage=critical,keyCertSign -out node/ca.crt
elif [ ! -s ca.key ]; then
	echo "$0: ca.key is not here; put the key that belongs to node/ca.crt back into $dir" >&2
	exit 2
fi
usable pkey node/tls.key || newkey node/tls.key
certificate=$(openssl req -x509 -CA node/ca.crt -CAkey ca.key -key node/tls.key -days 365 -subj /CN=kvstore \
	-addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
	-addext "subjectAltName=$names")
# The file is written in place, for containers that mount it by itself.
echo "$certificate" >node/tls.crt
chmod 755 node
chmod 644 node/*
