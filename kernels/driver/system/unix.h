/* The operating system's part of forward.c on Linux and macOS. */
#include <dlfcn.h>
#include <pthread.h>

#define HIDDEN __attribute__((visibility("hidden")))

/* Loads the library at `path`, or NVIDIA's driver if that is NULL. */
static void *load_library(const char *path) {
    /* The unversioned name belongs to the CUDA toolkit and may be a stub. */
    return dlopen(path ? path : "libcuda.so.1", RTLD_NOW | RTLD_LOCAL);
}

static void *find_symbol(void *library, const char *name) { return dlsym(library, name); }

/* Runs `function` unless an earlier call has run it, and waits until it has returned. */
static void run_once(void (*function)(void)) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, function);
}

static void *load_acquire(void **place) { return __atomic_load_n(place, __ATOMIC_ACQUIRE); }
static void store_release(void **place, void *value) { __atomic_store_n(place, value, __ATOMIC_RELEASE); }

/* A number that each thread has for itself, and that starts as 0. */
static _Thread_local int thread_number;
static int get_thread_number(void) { return thread_number; }
static void set_thread_number(int number) { thread_number = number; }
