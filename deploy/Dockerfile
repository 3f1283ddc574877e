# One static program, no shell, no root. scripts/build.sh --image makes the binary and this image.
#
#   docker run --rm --network=host retryproof                  # the demo, on http://127.0.0.1:8080
#
# It runs with a read-only root (--read-only): all that it writes is in /data.
FROM scratch
COPY retryproof /
COPY --chown=65532:65532 root /
USER 65532:65532
WORKDIR /data
VOLUME /data
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s CMD ["/retryproof", "health"]
ENTRYPOINT ["/retryproof"]
CMD ["serve", "--data=/data"]
