/* The operating system's part of forward.c on Windows. It uses only the Windows API, so that MinGW and MSVC compile it alike. */
#define WIN32_LEAN_AND_MEAN
#include <stdint.h>
#include <windows.h>

/* A program exports nothing unless it asks to. */
#define HIDDEN

/* Loads the library at `path`, which is in UTF-8, or NVIDIA's driver if that is NULL. */
static void *load_library(const char *path) {
    /* The default search includes the program's directory, the current one and PATH, where a download could have left a DLL. */
    if (!path) return LoadLibraryExW(L"nvcuda.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    wchar_t wide[4096];
    return MultiByteToWideChar(CP_UTF8, MB_ERR_INVALID_CHARS, path, -1, wide, ARRAYSIZE(wide)) ? LoadLibraryW(wide) : NULL;
}

static void *find_symbol(void *library, const char *name) { return (void *)GetProcAddress((HMODULE)library, name); }

/* Runs `function` unless an earlier call with this `once` has run it, and waits until it has returned. */
static void run_once_for(INIT_ONCE *once, void (*function)(void)) {
    BOOL is_pending;
    if (!InitOnceBeginInitialize(once, 0, &is_pending, NULL) || !is_pending) return;
    function();
    InitOnceComplete(once, 0, NULL);
}

static void run_once(void (*function)(void)) {
    static INIT_ONCE once = INIT_ONCE_STATIC_INIT;
    run_once_for(&once, function);
}

static void *load_acquire(void **place) { return InterlockedCompareExchangePointer(place, NULL, NULL); }
static void store_release(void **place, void *value) { (void)InterlockedExchangePointer(place, value); }

static DWORD slot;
static void allocate_slot(void) { slot = TlsAlloc(); }

static DWORD thread_slot(void) {
    static INIT_ONCE once = INIT_ONCE_STATIC_INIT;
    run_once_for(&once, allocate_slot);
    return slot;
}

/* A number that each thread has for itself, and that starts as 0. */
static int get_thread_number(void) { return (int)(intptr_t)TlsGetValue(thread_slot()); }
static void set_thread_number(int number) { TlsSetValue(thread_slot(), (void *)(intptr_t)number); }
