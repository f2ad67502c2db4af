// The random source of Rust's standard library, which Wine 8 does not have.
#include <windows.h>

#include <bcrypt.h>

__declspec(dllexport) BOOL ProcessPrng(BYTE *buffer, SIZE_T length) {
    return BCryptGenRandom(NULL, buffer, length, BCRYPT_USE_SYSTEM_PREFERRED_RNG) == 0;
}
