# A node image for kind: Debian, the container runtime, Kubernetes programs, and the images that a node starts with.
# Everything is in the context, so the build needs no network.
ARG BASE
FROM ${BASE}
RUN update-alternatives --set iptables /usr/sbin/iptables-nft \
 && update-alternatives --set ip6tables /usr/sbin/ip6tables-nft \
 && mkdir -p /opt/cni && ln -s /usr/lib/cni /opt/cni/bin
COPY bin/ /usr/bin/
COPY local/ /usr/local/
RUN ldconfig
COPY entrypoint fence systemctl journalctl /usr/local/bin/
COPY containerd.toml /etc/containerd/config.toml
COPY default-cni.yaml default-storage.yaml /kind/manifests/
COPY version /kind/version
COPY images /kind/images
ENTRYPOINT ["/usr/local/bin/entrypoint"]
