# Builds a release from a tag such as v0.2.0: programs, Debian packages, addons and packages for Node.js, their checksums, and the image.
# `.ci/run` checks the code; this only builds it.
name: release
on:
  push:
    tags: ["v[0-9]+.*"]
permissions:
  contents: write
  packages: write

jobs:
  programs:
    strategy:
      matrix:
        include:
          # This one builds its addon too.
          - { on: ubuntu-22.04, target: x86_64-unknown-linux-gnu, is_guided: true }
          - { on: ubuntu-22.04-arm, target: aarch64-unknown-linux-gnu }
          - { on: macos-14, target: aarch64-apple-darwin }
          - { on: macos-14, target: x86_64-apple-darwin }
    runs-on: ${{ matrix.on }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --target ${{ matrix.target }} && rustup default stable
      - if: matrix.is_guided
        uses: actions/setup-node@v4
        with: { node-version: 22 }
      - if: matrix.is_guided
        run: |
          rustup component add llvm-tools
          sudo apt-get update && sudo apt-get install --yes redis-server
          .ci/dist
          cp target/${{ matrix.target }}/dist/libquorate_node.so quorate.linux-x64-gnu.node
      - if: matrix.is_guided
        uses: actions/upload-artifact@v4
        with: { name: "release-addon-${{ matrix.target }}", path: "*.node", if-no-files-found: error }
      - if: ${{ !matrix.is_guided }}
        run: cargo build --profile dist --locked --target ${{ matrix.target }}
      - name: Pack the program with its settings and its manual
        run: |
          name=quorate-${{ matrix.target }}
          mkdir -p "target/distrib/$name"
          cp -R target/${{ matrix.target }}/dist/quorate README.md CHANGELOG.md LICENSE-* config deploy docs "target/distrib/$name"
          tar -czf "target/distrib/$name.tar.gz" -C target/distrib "$name"
      - if: runner.os == 'Linux'
        run: |
          cargo install cargo-deb --version '^3' --locked
          cargo deb --no-build --profile dist --target ${{ matrix.target }} --output target/distrib/
          sh deploy/image-root.sh target/${{ matrix.target }}/dist/quorate target/release/image
          tar --create --file image-${{ runner.arch }}.tar --directory target/release image
      - if: runner.os == 'Linux'
        uses: actions/upload-artifact@v4
        with: { name: "image-${{ runner.arch }}", path: "image-*.tar" }
      - uses: actions/upload-artifact@v4
        with:
          name: release-program-${{ matrix.target }}
          if-no-files-found: error
          # Not the folder that the archive is made from.
          path: |
            target/distrib/*.tar.gz
            target/distrib/*.deb

  addons:
    strategy:
      matrix:
        include:
          - { on: ubuntu-22.04-arm, target: aarch64-unknown-linux-gnu }
          - { on: macos-14, target: aarch64-apple-darwin }
          - { on: macos-14, target: x86_64-apple-darwin }
          - { on: windows-2022, target: x86_64-pc-windows-msvc }
    runs-on: ${{ matrix.on }}
    defaults: { run: { working-directory: bindings/node } }
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with: { node-version: 22 }
      - run: rustup toolchain install stable --profile minimal --target ${{ matrix.target }} && rustup default stable
      - run: npm install --no-audit --no-fund
      - run: npx napi build --platform --profile dist --no-js --dts .napi/native.d.ts --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with: { name: "release-addon-${{ matrix.target }}", path: "bindings/node/*.node" }

  image:
    needs: programs
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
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

  release:
    needs: [programs, addons, image]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: { pattern: "release-*", merge-multiple: true, path: files }
      - name: Pack the npm package with its addons
        run: node bindings/node/scripts/pack.mjs files/*.node && mv bindings/node/npm/*.tgz files/
      - run: cd files && sha256sum -- * > SHA256SUMS
      - env: { GH_TOKEN: "${{ github.token }}" }
        run: gh release create "$GITHUB_REF_NAME" files/* --title "$GITHUB_REF_NAME" --notes-file CHANGELOG.md
