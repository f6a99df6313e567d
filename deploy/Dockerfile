# docker build -f deploy/Dockerfile -t localhost/flotilla:0.3.0 .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p flotilla && deploy/notices >NOTICES

FROM debian:bookworm-slim
COPY --from=build /source/target/release/flotilla /usr/local/bin/
COPY --from=build /source/LICENSE /source/NOTICES /usr/share/doc/flotilla/
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN install -d -o 65532 -g 65532 /data
USER 65532:65532
WORKDIR /data
VOLUME /data
# As in Redis's image: only published ports can be reached from outside.
ENV FLOTILLA_DATA=/data/node FLOTILLA_PROTECTED_MODE=no
ENTRYPOINT ["flotilla"]
CMD ["redis-server"]
