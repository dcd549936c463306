/* Merges the sections of libdkc.a. The compiler makes one for each function, and tens of thousands slow other tools down. */
SECTIONS
{
    .text 0 : { *(.text .text.*) }
    .rodata 0 : { *(.rodata .rodata.*) }
    .gcc_except_table 0 : { *(.gcc_except_table .gcc_except_table.*) }
    /* Without it, a panic could not be caught. */
    .eh_frame 0 : { KEEP(*(.eh_frame)) }
    .data.rel.ro 0 : { *(.data.rel.ro .data.rel.ro.*) }
    .data 0 : { *(.data .data.*) }
    .bss 0 : { *(.bss .bss.*) }
}
