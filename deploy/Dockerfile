# docker build -f deploy/Dockerfile -t flotilla .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p flotilla

FROM debian:bookworm-slim
COPY --from=build /source/target/release/flotilla /usr/local/bin/
USER 65532:65532
ENTRYPOINT ["flotilla"]
