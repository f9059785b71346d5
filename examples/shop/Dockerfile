# An image of the shop, for the files in deploy/shop. Build it in the root of the repository:
#
#   docker build -f examples/shop/Dockerfile -t your-registry/shop:1 .

FROM golang:1.27 AS build
WORKDIR /src
COPY . .
RUN CGO_ENABLED=0 go build -C examples/shop -o "$PWD/bin/shop" . && mkdir bin/empty

FROM scratch
COPY --from=build /src/bin/shop /usr/local/bin/shop
# A new volume takes its owner from this directory, so that the node can write to it.
COPY --from=build --chown=65532:65532 /src/bin/empty /data
ENV KVSTORE_DIR=/data KVSTORE_HTTP=:8080
USER 65532:65532
EXPOSE 7470 8080
# No shell stands between, so SIGTERM reaches the shop.
ENTRYPOINT ["/usr/local/bin/shop"]
