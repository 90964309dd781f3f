# Patroni and PostgreSQL in one image; see docs/getting-started/images.md. The base images are build arguments, so any
# mirror or custom image can be used.
#   docker build -t patroni .
#   docker build -t patroni --build-arg PG_MAJOR=17 --build-arg DEBIAN=debian:trixie-slim .
# Only the agent's binaries, for `COPY --from=patroni-agent` in other images:
#   docker build -t patroni-agent --target agent .
ARG DEBIAN=debian:bookworm-slim
ARG RUST=rust:1-slim-bookworm

FROM ${RUST} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev libssl-dev pkg-config protobuf-compiler libprotobuf-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
# The dependencies have their own layer, so they are not rebuilt when only the sources change.
COPY Cargo.toml Cargo.lock ./
COPY crates crates
RUN mkdir src && touch src/lib.rs && for crate in crates/*; do touch "src/lib_${crate#*/}.rs"; done \
    && cargo build --release --lib
COPY deploy/systemd deploy/systemd
COPY src src
RUN touch src/lib*.rs && cargo build --release --bins && mkdir -p /programs/usr/local/bin \
    && cd target/release && strip patroni patronictl patroni-guard patroni_raft_controller \
    && cp -L patroni patronictl patroni-guard patroni_raft_controller /programs/usr/local/bin/ \
    && cd /programs/usr/local/bin && for name in aws barman wale_restore; do ln -s patroni "patroni_$name"; done

FROM scratch AS agent
LABEL org.opencontainers.image.title="Patroni binaries" \
    org.opencontainers.image.description="High-availability agent for PostgreSQL, to be copied into other images" \
    org.opencontainers.image.licenses="MIT"
COPY --from=build /programs /
COPY LICENSE NOTICE /usr/local/share/doc/patroni/

FROM ${DEBIAN}
ARG PG_MAJOR=15
ENV LANG=C.UTF-8 \
    HOME=/var/lib/postgresql \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/${PG_MAJOR}/bin \
    PATRONICTL_CONFIG_FILE=/run/patroni/configuration
EXPOSE 5432 8008
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["patroni", "health", "/run/patroni/configuration"]
ENTRYPOINT ["patroni-entrypoint"]
# An optional apt source for PostgreSQL. The PostgreSQL project's repository has versions 13 to 18:
#   deb [signed-by=/usr/share/postgresql-common/pgdg/apt.postgresql.org.asc] https://apt.postgresql.org/pub/repos/apt bookworm-pgdg main
ARG APT_SOURCE=
# A second major version, for `patronictl upgrade`. New clusters still get PG_MAJOR.
ARG PG_NEXT_MAJOR=
# Further packages, such as extensions.
ARG EXTRA_PACKAGES=
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates libnss-extrausers postgresql-common \
    && if [ -n "${APT_SOURCE}" ]; then echo "${APT_SOURCE}" >/etc/apt/sources.list.d/postgresql.list && apt-get update; fi \
    && sed -i 's/#create_main_cluster.*/create_main_cluster = false/' /etc/postgresql-common/createcluster.conf \
    && apt-get install -y --no-install-recommends postgresql-${PG_MAJOR} ${PG_NEXT_MAJOR:+postgresql-${PG_NEXT_MAJOR}} \
        pgbackrest ${EXTRA_PACKAGES} \
    && apt-get clean && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/cache/debconf/*-old /var/log/apt /var/log/dpkg.log
# Any user ID in group 0 can run the image, because the group has the same write access as the user postgres. A tmpfs
# over /run inherits the permissions of /run. initdb requires a user name, so the entry point adds one through
# extrausers, which also works on a read-only root file system.
RUN chmod 1777 /run \
    && rm -rf /run/postgresql /var/lib/extrausers \
    && install -d -o postgres -g 0 -m 2775 /run/postgresql /run/patroni /etc/patroni \
    && install -d -o postgres -g 0 -m 770 /var/lib/postgresql /var/lib/postgresql/patroni \
    && sed -i 's/^passwd:.*/& extrausers/' /etc/nsswitch.conf \
    && ln -s /run/patroni /var/lib/extrausers
COPY --from=agent / /
COPY deploy/image/entrypoint /usr/local/bin/patroni-entrypoint
# Kubernetes verifies `runAsNonRoot` only for a numeric user. The ID is checked instead of changed, because it owns the
# files in existing volumes.
ARG POSTGRES_UID=100
RUN [ "$(id -u postgres)" = "${POSTGRES_UID}" ] \
    || { echo "With this base image, build with --build-arg POSTGRES_UID=$(id -u postgres)" >&2; exit 1; }
USER ${POSTGRES_UID}
ARG VERSION=0.7.1 REVISION=
LABEL org.opencontainers.image.title="Patroni with PostgreSQL ${PG_MAJOR}" \
    org.opencontainers.image.description="PostgreSQL with its high-availability agent" \
    org.opencontainers.image.licenses="MIT" \
    org.opencontainers.image.version="${VERSION}" \
    org.opencontainers.image.revision="${REVISION}"
