# An image that holds a static kvctl, and the public authorities for an archive in S3. Build it in
# the root of the repository:
#
#   docker build -f deploy/Dockerfile -t kvstore .

FROM golang:1.27 AS build
WORKDIR /src
COPY . .
RUN CGO_ENABLED=0 go build -C cmd/kvctl -o "$PWD/bin/kvctl" . && mkdir bin/empty && cp /etc/ssl/certs/ca-certificates.crt bin

FROM scratch
COPY --from=build /src/bin/kvctl /usr/local/bin/kvctl
COPY --from=build /src/bin/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
# A new volume takes its owner from this directory, so that the node can write to it.
COPY --from=build --chown=65532:65532 /src/bin/empty /var/lib/kvstore
ENV PATH=/usr/local/bin KVSTORE_DIR=/var/lib/kvstore
USER 65532:65532
VOLUME /var/lib/kvstore
EXPOSE 7470 7479 7480
# No shell stands between, so SIGTERM reaches the node.
ENTRYPOINT ["kvctl"]
CMD ["serve"]
