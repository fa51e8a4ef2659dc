# The guest: a boot sector that writes to its disk once a second, and otherwise sleeps.
#
# Sector 1 holds a counter. The guest prints "B" and the counter when it boots. In each round it increments the counter, writes it to a
# block that it has not used yet and to sector 1, and prints "W" and the counter. It prints "E" after a disk error.
	.code16
	.set BUFFER, 0x8000
	.set READ, 0x42
	.set WRITE, 0x43
	.set SERIAL, 0x3f8

	xor %ax, %ax
	mov %ax, %ds
	mov %ax, %ss
	mov $0x7c00, %sp
	sti
	mov $READ, %ah
	call counter_sector
	mov $'B', %al
	call report
round:
	# The timer interrupts 18 times a second.
	mov $18, %cx
1:	hlt
	loop 1b
	incl BUFFER
	# Blocks are 16 sectors apart, and wrap around after 512 MiB.
	movzwl BUFFER, %ebx
	inc %ebx
	shl $4, %ebx
	mov $WRITE, %ah
	call transfer
	mov $WRITE, %ah
	call counter_sector
	mov $'W', %al
	call report
	jmp round

counter_sector:
	mov $1, %ebx
# Runs the BIOS function %ah on sector %ebx, until it succeeds.
transfer:
	mov %ebx, sector
	movw $1, count
	push %ax
	mov $0, %al
	mov $0x80, %dl
	mov $packet, %si
	int $0x13
	jc 1f
	pop %ax
	ret
1:	mov $'E', %al
	call report
	pop %ax
	hlt
	jmp transfer

# Prints a line with %al and the counter as eight hexadecimal digits.
report:
	call print
	mov BUFFER, %edi
	mov $8, %cx
1:	rol $4, %edi
	mov %di, %ax
	and $15, %al
	add $'0', %al
	cmp $'9', %al
	jbe 2f
	add $'a' - '9' - 1, %al
2:	call print
	loop 1b
	mov $'\n', %al
print:
	mov $SERIAL, %dx
	out %al, %dx
	ret

packet:	.word 16
count:	.word 1
	.word BUFFER, 0
sector:	.quad 0

	.org 510
	.word 0xaa55
