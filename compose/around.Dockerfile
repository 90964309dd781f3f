# etcd and HAProxy for the demos.
ARG DEBIAN=debian:bookworm-slim
FROM ${DEBIAN}
RUN apt-get update \
    && apt-get install -y --no-install-recommends etcd-client etcd-server haproxy \
    && apt-get clean && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
