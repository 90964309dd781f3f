# Creates a cluster on the Debian or Ubuntu hosts of the group `patroni`, or adds new hosts to it.
# docs/getting-started/unattended.md describes the variables.
- name: Set up a Patroni cluster
  hosts: patroni
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    # Keeps the token out of temporary files on the hosts.
    ansible_pipelining: true
    # If the first host has been reinstalled, it must not create a second cluster.
    members: "{{ configurations.results | selectattr('stat.exists') | map(attribute='item') | list }}"
    first_host: "{{ (members + ansible_play_hosts) | first }}"
    cluster: "{{ hostvars[first_host].init.stdout | from_json }}"
    role_options: >-
      {{ '--role %s --delay %s' % (patroni_role | quote, patroni_delay | default(0) | quote) if patroni_role is defined else '' }}
  tasks:
    - name: Find the existing members
      ansible.builtin.stat:
        path: /etc/patroni/patroni.yml
      loop: "{{ groups.patroni }}"
      delegate_to: "{{ item }}"
      run_once: true
      register: configurations

    - name: Require a passphrase for the backups
      ansible.builtin.assert:
        that: "'repo1-cipher-pass=' in patroni_backup_secrets | default('') or '--no-encryption' in patroni_backup_options"
        fail_msg: Put repo1-cipher-pass=PASSPHRASE into patroni_backup_secrets, and keep it outside the cluster.
      when: patroni_backup_options is defined
      run_once: true

    - name: Keep Debian from creating a cluster on port 5432
      ansible.builtin.lineinfile:
        path: /etc/postgresql-common/createcluster.d/patroni.conf
        line: create_main_cluster = false
        create: true
        mode: "0644"
      when: inventory_hostname not in members

    - name: Install PostgreSQL and its extensions
      ansible.builtin.apt:
        name: "{{ patroni_postgresql_packages | default('postgresql') }}"
        cache_valid_time: 86400
      when: inventory_hostname not in members

    # The default could install another major version, and a package given as NAME=VERSION may have been patched since.
    - name: Add packages to existing members
      when: inventory_hostname in members and patroni_postgresql_packages is defined
      block:
        - name: List the installed packages
          ansible.builtin.package_facts:
            manager: apt

        - name: Install those that are missing
          ansible.builtin.apt:
            name: "{{ item }}"
            cache_valid_time: 86400
          loop: "{{ ([patroni_postgresql_packages] | flatten | join(',')).split(',') | map('trim') | list }}"
          when: item | regex_replace('>?=.*', '') not in ansible_facts.packages

    - name: Keep apt autoremove from deleting the server
      ansible.builtin.shell: apt-mark showauto | grep -E '^postgresql-[0-9.]+$' | xargs -r apt-mark manual
      register: marked
      changed_when: marked.stdout != ''

    - name: Install pgBackRest
      ansible.builtin.apt:
        name: pgbackrest
        cache_valid_time: 86400
      when: patroni_backup_options is defined

    - name: Install the agent on new hosts
      when: inventory_hostname not in members
      block:
        - name: Copy the agent's package
          vars:
            built: "{{ query('fileglob', playbook_dir ~ '/../../target/dist/*.deb', playbook_dir ~ '/../../target/debian/*.deb') }}"
          ansible.builtin.copy:
            src: >-
              {{ patroni_package if patroni_package is defined
                 else query('lines', 'ls -t ' ~ built | map('quote') | join(' ')) | first if built
                 else undef(hint='Run make dist, or set patroni_package') }}
            dest: /var/cache/patroni.deb
            mode: "0644"

        - name: Install the agent
          ansible.builtin.apt:
            deb: /var/cache/patroni.deb

    # no_log also hides errors, so separate tasks report them.
    - name: Create the cluster
      ansible.builtin.command: patroni init --name {{ patroni_cluster }} --format json {{ repeated if members else options }}
      vars:
        options: "{{ patroni_init_options | default('') }}"
        # The ttl of an existing cluster may have been edited.
        repeated: "{{ options | regex_replace('--ttl[ =]+[^ ]+', '') }}"
      when: inventory_hostname == first_host
      register: init
      changed_when: init.rc == 0 and (init.stdout | from_json).changed
      failed_when: false
      no_log: true

    - name: Report an error of init
      ansible.builtin.fail:
        msg: "{{ init.stderr or init.msg }}"
      when: init.rc | default(0) != 0

    - name: Join the other hosts
      ansible.builtin.command:
        cmd: patroni join {{ cluster.peer }} - --wait 120 --format json {{ patroni_join_options | default('') }} {{ role }}
        stdin: "{{ cluster.token }}"
      vars:
        role: "{{ '' if inventory_hostname in members else role_options }}"
      when: inventory_hostname != first_host
      throttle: 1
      register: join
      changed_when: join.rc == 0 and (join.stdout | from_json).changed
      failed_when: false
      no_log: true

    - name: Revoke the token by its ID
      ansible.builtin.command: patronictl token revoke {{ cluster.token.split('.') | first }}
      when: inventory_hostname == first_host
      changed_when: false

    - name: Report an error of join
      ansible.builtin.fail:
        msg: "{{ join.stderr or join.msg }}"
      when: join.rc | default(0) != 0

    - name: Set the role of an existing member
      ansible.builtin.command: patronictl member set {{ member }} {{ role_options }} --force
      vars:
        member: "{{ ((init if inventory_hostname == first_host else join).stdout | from_json).member }}"
      when: patroni_role is defined
      throttle: 1
      register: role_change
      changed_when: role_change.stdout != 'Not changed'

    - name: Remove the webhook that join has copied
      ansible.builtin.replace:
        path: /etc/patroni/patroni.yml
        regexp: '^# Copied by `patroni join`.*\nwebhook:\n( .*\n)*'
      when: patroni_webhook is defined
      no_log: true

    - name: Configure the webhook
      ansible.builtin.blockinfile:
        path: /etc/patroni/patroni.yml
        marker: "# {mark} webhook, managed by Ansible"
        block: "webhook: {{ patroni_webhook | to_json }}"
      when: patroni_webhook is defined
      register: webhook
      no_log: true

    - name: Reload the agent
      ansible.builtin.command: systemctl reload patroni
      when: webhook is changed

    - name: Enable backups
      when: patroni_backup_options is defined and inventory_hostname == first_host
      block:
        - name: Read the dynamic configuration
          ansible.builtin.command: patronictl show-config
          register: dynamic
          changed_when: false

        - name: Take the first backup
          ansible.builtin.command:
            cmd: patronictl backup enable --strict {{ '--secrets-file -' if secrets else '' }} {{ patroni_backup_options }}
            stdin: "{{ secrets }}"
          vars:
            secrets: "{{ patroni_backup_secrets | default('') }}"
          when: "'backup' not in dynamic.stdout | from_yaml"
          register: backup
          failed_when: false
          no_log: true

        - name: Report an error of backup enable
          ansible.builtin.fail:
            msg: "{{ backup.stderr or backup.msg }}"
          when: backup.rc | default(0) != 0

        - name: Report that no backup exists
          ansible.builtin.debug:
            msg: The first backup begins after `patronictl restart {{ patroni_cluster }} --rolling --pending`.
          when: "'No backup exists yet' in backup.stdout | default('')"
