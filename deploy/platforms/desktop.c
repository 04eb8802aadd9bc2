// Imitates a Windows desktop under Wine. It performs one command for each line of its input, and then repeats that line.
//
//   key       presses and releases the Shift key
//   suspend   announces to all top-level windows that the machine goes to sleep
//   resume    announces that it has resumed

#include <stdio.h>
#include <string.h>
#include <windows.h>

static BOOL press_key(void) {
    INPUT events[2] = {
        {.type = INPUT_KEYBOARD, .ki = {.wVk = VK_SHIFT}},
        {.type = INPUT_KEYBOARD, .ki = {.wVk = VK_SHIFT, .dwFlags = KEYEVENTF_KEYUP}},
    };
    return SendInput(2, events, sizeof(INPUT)) == 2;
}

// Like Windows, this waits two seconds for each window's answer.
static BOOL announce(WPARAM event) {
    return SendMessageTimeoutW(HWND_BROADCAST, WM_POWERBROADCAST, event, 0, SMTO_NORMAL, 2000, NULL) != 0;
}

int main(void) {
    char command[16];
    while (scanf("%15s", command) == 1) {
        BOOL is_done = strcmp(command, "key") == 0       ? press_key()
                       : strcmp(command, "suspend") == 0 ? announce(PBT_APMSUSPEND)
                       : strcmp(command, "resume") == 0  ? announce(PBT_APMRESUMEAUTOMATIC)
                                                         : FALSE;
        if (!is_done) {
            return 1;
        }
        puts(command);
        fflush(stdout);
    }
    return 0;
}
