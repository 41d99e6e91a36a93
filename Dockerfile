# docker build -t dwcp-node .

# Debian or Ubuntu, with Python 3.11 or later and its headers.
ARG BASE=python:3.11-slim-bookworm

FROM ${BASE} AS build
# For the kernels, gssapi, and whatever has no wheel for this processor.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends gcc libc6-dev libkrb5-dev
COPY . /source
RUN python3 -m venv /dwcp \
 && /dwcp/bin/pip install --no-cache-dir --constraint /source/requirements.lock '/source[aws,kerberos]'

FROM ${BASE}
RUN apt-get update \
 && apt-get install --yes --no-install-recommends libgssapi-krb5-2 \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --gid 1001 dwcp \
 && useradd --uid 1001 --gid 1001 --home-dir /data dwcp \
 && install -d -o dwcp -g dwcp /data /certs
COPY --from=build /dwcp /dwcp
# A number, so that Kubernetes can verify runAsNonRoot.
USER 1001
WORKDIR /data
ENV PATH="/dwcp/bin:${PATH}" PYTHONUNBUFFERED=1
# pip succeeds even if a kernel does not compile.
RUN DWCP_KERNEL=compiled python -c 'import aws_msk_iam_sasl_signer, gssapi, schemas.kernels as k; k.kernel_name()'
# 6066: HTTP; 7400: links from other regions.
EXPOSE 6066 7400
VOLUME ["/data"]
ENTRYPOINT ["dwcp"]
CMD ["start", "--config", "/etc/dwcp/region.yaml"]
