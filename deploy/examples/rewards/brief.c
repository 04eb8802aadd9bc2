// A reward in C, which prefers short completions that the model has ended by itself.
//
//     clang --target=wasm32-wasi -O2 brief.c -o brief.wasm
//     matrixai train --model MODEL --data prompts.jsonl --reward brief.wasm
//
// The input is one JSON object whose first fields are always `completions`, `tokens` and `finished`, in
// this order and without white space, so this program needs no JSON library.
#include <stdio.h>

enum { GROUP_MAX = 256 };

// Reads the input up to the next character `end` that is outside a string.
static void skip_to(int end) {
    for (int c, in_string = 0; (c = getchar()) != EOF && (in_string || c != end);) {
        if (c == '\\') getchar();
        if (c == '"') in_string = !in_string;
    }
}

int main(void) {
    int tokens[GROUP_MAX], count = 0;
    skip_to(']');
    skip_to('[');
    while (count < GROUP_MAX && scanf("%d,", &tokens[count]) == 1) count++;
    skip_to('[');
    for (int i = 0; i < count; i++) {
        int finished = getchar() == 't';
        printf("%f\n", finished ? 1.0 / (1 + tokens[i]) : 0.0);
        skip_to(',');
    }
}
