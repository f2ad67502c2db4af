// Linked into each program that is tested under Wine. No released program has it.
#define WIN32_LEAN_AND_MEAN
#include <windows.h>

// Rust's code for MSVC refers to these, and MinGW does not define them.
int _fltused;
void *type_info_table __asm__("\"??_7type_info@@6B@\"") = 0;
__asm__(".text; .globl __chkstk; __chkstk: jmp ___chkstk_ms");

// Wine 8 refuses two socket options that quinn-udp needs to start. These wrappers replace the imports, and hide those errors.
enum { LEVEL_IP = 0, LEVEL_IPV6 = 41, OPTION_V6ONLY = 27, OPTION_ECN = 50 };

static int winsock(const char *function, UINT_PTR socket, int level, int option, void *value, INT_PTR length) {
    return GetProcAddress(LoadLibraryA("ws2_32.dll"), function)(socket, level, option, value, length);
}

int getsockopt(UINT_PTR socket, int level, int option, void *value, int *length) {
    int result = winsock(__func__, socket, level, option, value, (INT_PTR)length);
    if (level == LEVEL_IPV6 && option == OPTION_V6ONLY) return 0;
    return result;
}

int setsockopt(UINT_PTR socket, int level, int option, void *value, int length) {
    if (option == OPTION_ECN && (level == LEVEL_IP || level == LEVEL_IPV6)) return 0;
    return winsock(__func__, socket, level, option, value, length);
}

void *__imp_getsockopt = getsockopt;
void *__imp_setsockopt = setsockopt;
