# shellcheck shell=bash
# Usage: . deploy/platforms/wine.sh DIRECTORY
#
# Creates a Wine prefix in which Rust's programs start, unless it exists, and exports the variables that select it. It needs Debian's
# wine, wine64 and gcc-mingw-w64-x86-64-win32.

# Without these overrides, Wine would offer to download Mono and Gecko, and add entries to the desktop's menus.
export WINEPREFIX=${1:?name a directory for the Wine prefix} WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
if [ ! -e "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" ]; then
    wineboot --init
    wine reg add 'HKCU\Software\Wine' /v Version /d win10 /f > /dev/null
    # The null driver lets programs create windows without a display.
    wine reg add 'HKCU\Software\Wine\Drivers' /v Graphics /d null /f > /dev/null
    # A crash must end the program, and not wait in a debugger.
    wine reg add 'HKLM\Software\Microsoft\Windows NT\CurrentVersion\AeDebug' /v Debugger /d '' /f > /dev/null
    wineserver --wait
    x86_64-w64-mingw32-gcc -shared "$(dirname "${BASH_SOURCE[0]}")/bcryptprimitives.c" -ladvapi32 \
        -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll"
fi
