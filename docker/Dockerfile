# One image for every node of a cluster: `restate-node` starts, `restatectl` lies beside it.
#
#   docker build -f docker/Dockerfile -t restate-node .
#
# BASE_IMAGE may be any Debian or Ubuntu with Python 3.11 or newer and its venv module. The PIP_
# arguments are pip's own variables, for machines without a way to the public index.
ARG BASE_IMAGE=docker.io/library/python:3.11-slim

FROM ${BASE_IMAGE} AS build
ARG PIP_INDEX_URL PIP_EXTRA_INDEX_URL PIP_FIND_LINKS PIP_CERT
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /source
RUN python3 -m venv /opt/restate-node
# What the package needs changes rarely: a layer of its own.
COPY pyproject.toml constraints.txt ./
RUN python3 -c 'import tomllib; p = tomllib.load(open("pyproject.toml", "rb"))["project"]; print(*p["dependencies"], *p["optional-dependencies"]["clouds"], sep="\n")' \
        > requirements.txt \
    && /opt/restate-node/bin/pip install -c constraints.txt -r requirements.txt
COPY LICENSE ./
COPY config/description.md ./config/
COPY docs ./docs
COPY restate_node ./restate_node
# Descriptions of Amazon's services take 27 MB: keep those that a node asks, for credentials too.
RUN /opt/restate-node/bin/pip install --no-deps . \
    && find /opt/restate-node/lib/python3*/site-packages/botocore/data -mindepth 1 -maxdepth 1 -type d \
        ! -name s3 ! -name lambda ! -name sts ! -name sso ! -name sso-oidc ! -name signin -exec rm -r {} + \
    && /opt/restate-node/bin/pip uninstall --yes setuptools pip

FROM ${BASE_IMAGE}
# For the usual health checks, and for scripts that run in the container.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl jq \
    && rm -rf /var/lib/apt/lists/*
RUN groupadd --gid 1000 restate \
    && useradd --uid 1000 --gid 1000 --no-create-home --home-dir /restate-data restate \
    && install -d -o restate -g restate /restate-data
COPY --from=build /opt/restate-node /opt/restate-node
ENV PATH=/opt/restate-node/bin:$PATH
# The default of base-dir, restate-data, is below the directory in which a node starts.
WORKDIR /
USER 1000:1000
VOLUME /restate-data
# clients, admin, nodes and restatectl
EXPOSE 8080 9070 5122
# The socket takes plaintext also when the port requires TLS. Containers may share a volume, so this
# asks the kernel for the socket of their own node. Without one, there is the port.
# A new node that waits for `restatectl provision` passes, since scripts run that once it is healthy.
HEALTHCHECK --interval=5s --timeout=4s --start-period=10m --retries=3 \
    CMD socket=$(grep -o "/.*/${RESTATE_NODE_NAME:+$RESTATE_NODE_NAME/}fabric.sock$" /proc/net/unix \
            | grep -m 1 -v '/member-[0-9]*/fabric.sock'); \
        said=$(curl -sS -m 3 --fail-with-body ${socket:+--unix-socket "$socket"} http://127.0.0.1:5122/ready) \
            || { echo "$said"; [ "$said" = "awaiting provisioning" ]; }
ENTRYPOINT ["restate-node"]
