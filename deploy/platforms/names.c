// A WASI program that reads and writes files whose names Windows cannot hold. Its argument is a number of iterations.
#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

static const char *NAMES[] = {"CON", "nul.txt", "a:b", "A", "a", "dot.", "space ", "what?*"};

int main(int count, char **words) {
    volatile unsigned long long state = atoi(getenv("MATRIXAI_INDEX"));
    for (long long left = atoll(words[count - 1]); left > 0; left--) state = state * 6364136223846793005ULL + 1;
    printf("%llu\n", state);
    mkdir("out", 0777);
    for (unsigned number = 0; number < sizeof NAMES / sizeof *NAMES; number++) {
        char path[32], text[32] = "";
        snprintf(path, sizeof path, "in/%s", NAMES[number]);
        FILE *input = fopen(path, "r");
        if (!input || !fgets(text, sizeof text, input)) return 3;
        printf("%s\n", text);
        snprintf(path, sizeof path, "out/%s", NAMES[number]);
        FILE *output = fopen(path, "wx");
        if (!output) return 4;
        // The first file is too large for the task's record, so the worker uploads it as an artifact.
        for (int line = 0; line < (number ? 1 : 30000); line++) fprintf(output, "%s\n", text);
        fclose(output);
    }
    // A job can neither send nor keep a name with a backslash, but its program can use one.
    if (!fopen("out/..\\x", "wx")) return 5;
    DIR *directory = opendir("out");
    for (struct dirent *entry; (entry = readdir(directory));) printf("%s\n", entry->d_name);
    return 0;
}
