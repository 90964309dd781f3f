# Adds the Citus extension to the image `patroni` (../Dockerfile), which must be built first.
#   docker build -t patroni .
#   docker build -t patroni-citus -f compose/citus.Dockerfile compose
# PG_MAJOR must match the image `patroni`. The configure script of Citus rejects unsupported PostgreSQL versions.
ARG PATRONI=patroni

FROM ${PATRONI} AS build
ARG PG_MAJOR=15
USER root
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates gcc git libc6-dev libicu-dev libkrb5-dev liblz4-dev libssl-dev \
        libzstd-dev make postgresql-server-dev-${PG_MAJOR} \
    && rm -rf /var/lib/apt/lists/*
ARG CITUS_GIT=https://github.com/citusdata/citus.git
ARG CITUS_TAG=v13.2.2
RUN git clone --quiet --depth 1 --branch ${CITUS_TAG} ${CITUS_GIT} /src
WORKDIR /src
# PostgreSQL 15.20 exports a function that Citus 13.2.2 also defines for PostgreSQL 15. Rename the one in Citus.
RUN sed -i 's/have_createdb_privilege/citus_&/' \
        src/include/pg_version_compat.h src/backend/distributed/commands/serialize_distributed_ddls.c
# Without libcurl, Citus sends no usage statistics. The JIT bitcode is skipped because it takes long to build.
RUN ./configure --quiet --without-libcurl PG_CONFIG=/usr/lib/postgresql/${PG_MAJOR}/bin/pg_config \
    && make -s -j "$(nproc)" with_llvm=no \
    && make -s install with_llvm=no DESTDIR=/installed

FROM ${PATRONI}
COPY --from=build /installed /
