//! Configures the linker to resolve Node-API symbols from the process that loads the addon.

fn main() {
    napi_build::setup();
}
