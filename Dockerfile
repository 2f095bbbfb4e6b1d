# The image of every role. docs/operate/kubernetes.md describes how to build and run it.

# The same Debian release as below, because the binaries need a glibc at least as new as the one they were built with.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /src
# The commit that --version shows.
ARG METASTORE_COMMIT
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked --package metastored --package metactl \
    && install -D -t /out target/release/metastored target/release/metactl

# `--build-context binaries=DIR` replaces this stage with binaries that you have already built.
FROM scratch AS binaries
COPY --from=build /out/ /

FROM docker.io/library/maven:3-eclipse-temurin-25 AS maven
COPY integrations/flink-ha /src
RUN --mount=type=cache,target=/root/.m2 \
    mvn --batch-mode --quiet --file /src -Dmaven.test.skip package \
    && install -D -m 644 -t /out /src/flink-*/target/metastore-flink-ha-*.jar

# `--build-context flink-plugin=DIR` does the same for the JARs of Flink's high availability plugin.
FROM scratch AS flink-plugin
COPY --from=maven /out/ /

FROM docker.io/library/debian:bookworm-slim
# The JRE's package fails to install without the directory for manual pages, which the slim image lacks.
RUN mkdir -p /usr/share/man/man1 \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates curl openjdk-17-jre-headless \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 metastore \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/metastore --shell /usr/sbin/nologin metastore \
    && install -d -o 10001 -g 10001 /var/lib/metastore
COPY --from=binaries /metastored /metactl /usr/local/bin/
COPY LICENSE /opt/metastore/
COPY examples/hello.jar /opt/metastore/examples/
COPY --from=flink-plugin / /opt/metastore/integrations/flink-ha/
COPY integrations/flink-ha/install.sh /opt/metastore/integrations/flink-ha/
ENV LANG=C.UTF-8
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /var/lib/metastore
EXPOSE 2379 2380 8081 8092
# No init in front of it: as PID 1, metastored forwards signals, reaps orphans and releases a killed server's lease.
ENTRYPOINT ["metastored"]
CMD ["--help"]
