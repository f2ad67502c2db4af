# Builds and publishes a release from a tag such as v1.2.3. CONTRIBUTING.md has the steps, and the accounts that they need.
# Started by hand, it builds and packs but publishes nothing. `.ci/run` checks the code; this only builds it.
# Each destination has its own job, so one that fails does not stop the others and can be repeated alone.
name: release
on:
  push:
    tags: ["v[0-9]+.*"]
  workflow_dispatch:
permissions:
  contents: read

defaults: { run: { shell: bash } }

env:
  QUORATE_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag matches the packages and the changelog
        if: github.event_name == 'push'
        run: node .ci/release-notes.mjs "$GITHUB_REF_NAME"

  programs:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          # The container sets the oldest glibc, 2.35. jemalloc aborts on pages above 2^lg_page bytes, and arm64 kernels have up to 64 KiB.
          - { on: ubuntu-24.04, container: "buildpack-deps:jammy", target: x86_64-unknown-linux-gnu, addon: linux-x64-gnu, is_guided: true }
          - { on: ubuntu-24.04-arm, container: "buildpack-deps:jammy", target: aarch64-unknown-linux-gnu, addon: linux-arm64-gnu, lg_page: 16 }
          - { on: ubuntu-24.04, target: x86_64-unknown-linux-musl, addon: linux-x64-musl, is_alpine: true }
          - { on: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl, addon: linux-arm64-musl, is_alpine: true, lg_page: 16 }
          - { on: macos-15, target: aarch64-apple-darwin, addon: darwin-arm64, lg_page: 14 }
          - { on: macos-15, target: x86_64-apple-darwin, addon: darwin-x64 }
          - { on: windows-2025, target: x86_64-pc-windows-msvc, addon: win32-x64-msvc, exe: .exe }
          - { on: windows-11-arm, target: aarch64-pc-windows-msvc, addon: win32-arm64-msvc, exe: .exe }
    runs-on: ${{ matrix.on }}
    container: ${{ matrix.container }}
    env:
      TARGET: ${{ matrix.target }}
      JEMALLOC_SYS_WITH_LG_PAGE: ${{ matrix.lg_page || 12 }}
    steps:
      - uses: actions/checkout@v7
      - if: ${{ !matrix.is_alpine }}
        uses: dtolnay/rust-toolchain@v1
        with: { toolchain: "1.100", targets: "${{ matrix.target }}" }
      - if: matrix.is_guided
        uses: actions/setup-node@v7
        with: { node-version: 26 }
      - if: matrix.is_guided
        run: |
          rustup component add llvm-tools
          apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes python3 redis-server
          .ci/dist
      # The program is static. The addon cannot be.
      - if: matrix.is_alpine
        run: |
          mkdir target
          docker run --rm --volume "$PWD:/source" --workdir /source --env JEMALLOC_SYS_WITH_LG_PAGE rust:1.100-alpine sh -ec "
            apk add build-base
            cargo build --profile dist --locked --target $TARGET --package quorate
            RUSTFLAGS=-Ctarget-feature=-crt-static cargo build --profile dist --locked --target $TARGET --package quorate-node"
      - if: ${{ !matrix.is_guided && !matrix.is_alpine }}
        run: cargo build --profile dist --locked --target "$TARGET" --package quorate --package quorate-node
      - name: Pack the program with its settings and its manual, and name the addon
        run: |
          name=quorate-$TARGET
          mkdir -p "target/distrib/$name"
          cp -R "target/$TARGET/dist/quorate${{ matrix.exe }}" README.md CHANGELOG.md LICENSE-* config deploy docs "target/distrib/$name"
          tar -czf "target/distrib/$name.tar.gz" -C target/distrib "$name"
          case $RUNNER_OS in
            Linux) library=libquorate_node.so ;;
            macOS) library=libquorate_node.dylib ;;
            Windows) library=quorate_node.dll ;;
          esac
          cp "target/$TARGET/dist/$library" target/distrib/quorate.${{ matrix.addon }}.node
      - if: matrix.container
        run: |
          cargo install cargo-deb --version '^3' --locked
          cargo deb --package quorate --no-build --profile dist --target "$TARGET" --output target/distrib/
          sh deploy/image-root.sh "target/$TARGET/dist/quorate" target/release/image
          tar --create --file image-${{ runner.arch }}.tar --directory target/release image
      - if: matrix.container
        uses: actions/upload-artifact@v7
        with: { name: "image-${{ runner.arch }}", path: "image-*.tar" }
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ matrix.target }}
          if-no-files-found: error
          # Not the folder that the archive is made from.
          path: |
            target/distrib/*.tar.gz
            target/distrib/*.deb
            target/distrib/*.node

  pack:
    needs: programs
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - uses: actions/download-artifact@v8
        with: { pattern: "release-*", merge-multiple: true, path: files }
      - run: node bindings/node/scripts/pack.mjs files/*.node
      - uses: actions/upload-artifact@v7
        with: { name: npm, path: bindings/node/npm, if-no-files-found: error, overwrite: true }
      # After the upload, because this packs again into the same folder.
      - run: .ci/rehearse files/quorate.linux-x64-gnu.node

  image:
    if: github.event_name == 'push'
    needs: pack
    runs-on: ubuntu-24.04
    permissions: { contents: read, packages: write }
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { pattern: "image-*", merge-multiple: true }
      - name: Build an image for each processor and publish both under one name
        env: { PASSWORD: "${{ secrets.GITHUB_TOKEN }}" }
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}"
          echo "$PASSWORD" | buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          buildah manifest create release
          for pair in X64:amd64 ARM64:arm64; do
            rm -rf target/release/image && mkdir -p target/release
            tar --extract --file "image-${pair%:*}.tar" --directory target/release
            buildah build --format docker --arch "${pair#*:}" --manifest release --build-arg PROGRAM=given --file deploy/Containerfile .
          done
          buildah manifest push --all release "docker://$image:${GITHUB_REF_NAME#v}"
          buildah manifest push --all release "docker://$image:latest"

  github:
    if: github.event_name == 'push'
    needs: pack
    runs-on: ubuntu-24.04
    permissions: { contents: write }
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { pattern: "release-*", merge-multiple: true, path: files }
      - uses: actions/download-artifact@v8
        with: { name: npm, path: tarballs }
      - run: cp tarballs/*.tgz files/ && cd files && sha256sum -- * > SHA256SUMS
      - run: node .ci/release-notes.mjs "$GITHUB_REF_NAME" > notes.md
      - env: { GH_TOKEN: "${{ github.token }}" }
        run: gh release create "$GITHUB_REF_NAME" files/* --title "$GITHUB_REF_NAME" --notes-file notes.md

  npm:
    if: github.event_name == 'push'
    needs: pack
    runs-on: ubuntu-24.04
    # Trusted publishing: npm exchanges the id token for the right to publish. It trusts this file by its name.
    permissions: { contents: read, id-token: write }
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - run: npm install --global 'npm@^11.5.1'
      - uses: actions/download-artifact@v8
        with: { name: npm, path: tarballs }
      - run: .ci/publish-npm tarballs

  crate:
    if: github.event_name == 'push'
    needs: pack
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - env: { CARGO_REGISTRY_TOKEN: "${{ secrets.CARGO_REGISTRY_TOKEN }}" }
        run: |
          [ -n "$CARGO_REGISTRY_TOKEN" ] || { echo "::warning::the crates are not published, because CARGO_REGISTRY_TOKEN is not set"; exit 0; }
          sed -i "/^\[package\]/a repository = \"$QUORATE_REPOSITORY\"" Cargo.toml src/*/Cargo.toml
          # Cargo verifies all crates before it uploads the first. A second run skips those that are there.
          missing=()
          for name in quorate quorate-{base,data,net,disk,raft,cluster}; do
            cargo info --registry crates-io "$name@${GITHUB_REF_NAME#v}" >/dev/null 2>&1 || missing+=(--package "$name")
          done
          [ ${#missing[@]} -eq 0 ] || cargo publish --allow-dirty "${missing[@]}"
