//! Linker options of the shared library.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-cdylib=-Wl,-soname,libdkc.so.0");
    // The thread of a host name lookup can outlive its client, so `dlclose` must not unmap the code.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
}
