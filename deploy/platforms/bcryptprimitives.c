// Wine 8 lacks bcryptprimitives.dll, from which Rust's standard library imports this function. Only the tests use this file.
#include <windows.h>

#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(BYTE *bytes, SIZE_T count) { return RtlGenRandom(bytes, count); }
