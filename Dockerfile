# The one image of Sandberth: operator, reporter and command line.
#
#   docker build --tag sandberth:dev .
#
# BASE can be any image with a shell, Python 3.15 and pip. PIP_INDEX_URL selects another package index than PyPI.
ARG BASE=python:3.15-slim

FROM ${BASE} AS dependencies
ARG PIP_INDEX_URL
COPY hack/pins/constraints-image.txt /
RUN python3 -m pip install --no-cache-dir --no-compile --no-deps --only-binary=:all: --require-hashes \
      --target=/site --requirement=/constraints-image.txt
# Nothing uses the scripts, the sources of compiled modules, or the asyncio client of `kubernetes`.
# Bytecode is written now, because the root file system is read-only later. API classes and models are rarely imported.
RUN rm -rf /site/bin /site/kubernetes/aio \
 && find /site -type f \( -name '*.c' -o -name '*.h' -o -name '*.pyx' -o -name '*.pxd' -o -name '*.pyi' \) -delete \
 && python3 -m compileall -q --invalidation-mode unchecked-hash -x '/kubernetes/client/(api|models)/[^_]' /site

# Zig compiles for both architectures, so this stage needs no emulation. Only BuildKit sets BUILDPLATFORM.
FROM --platform=${BUILDPLATFORM:-linux} ${BASE} AS launcher
ARG PIP_INDEX_URL
COPY hack/pins/constraints.txt operator/sandberth/launcher /launcher/
RUN sed -n '/^ziglang==/,/# via/p' /launcher/constraints.txt > /zig.txt \
 && python3 -m pip install --no-cache-dir --no-compile --only-binary=:all: --require-hashes \
      --target=/zig --requirement=/zig.txt \
 && PYTHONPATH=/zig python3 /launcher/build.py \
 && rm -rf /zig

FROM ${BASE} AS sandberth
COPY operator/sandberth /app/sandberth
RUN rm -r /app/sandberth/launcher
COPY --from=launcher /launcher/amd64 /launcher/arm64 /app/sandberth/launcher/
COPY crds /app/sandberth/assets/crds
COPY manifests /app/sandberth/assets/manifests
# COPY keeps the modes of the checkout, which may be readable by its owner only.
RUN python3 -m compileall -q --invalidation-mode unchecked-hash /app/sandberth \
 && printf '#!/usr/bin/env -S python3 -P\nfrom sandberth.cli import main\nmain()\n' > /app/sandberth-command \
 && chmod -R a+rX /app/sandberth \
 && chmod 755 /app/sandberth-command

FROM ${BASE}
# Official images come without the bytecode of the standard library.
RUN python3 -m compileall -q -x '/(test|tests|idlelib|ensurepip|site-packages)/' \
      "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=dependencies /site /opt/sandberth
COPY --from=sandberth /app/sandberth /opt/sandberth/sandberth
COPY --from=sandberth /app/sandberth-command /usr/local/bin/sandberth
ENV PYTHONPATH=/opt/sandberth PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
RUN echo "sandberth:x:65532:65532::/:/usr/sbin/nologin" >> /etc/passwd && echo "sandberth:x:65532:" >> /etc/group
USER 65532:65532
WORKDIR /
ARG VERSION=dev
ARG REVISION=unknown
LABEL org.opencontainers.image.title="sandberth" \
      org.opencontainers.image.description="Spreads short-lived sandboxes over nodes by real load, also between two load reports" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["sandberth"]
CMD ["--help"]
