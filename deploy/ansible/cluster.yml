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
  tasks:
    - name: Find the existing members
      ansible.builtin.stat:
        path: /etc/patroni/patroni.yml
      loop: "{{ groups.patroni }}"
      delegate_to: "{{ item }}"
      run_once: true
      register: configurations

    - name: Install the packages on new hosts
      when: inventory_hostname not in members
      block:
        - name: Keep Debian from creating a cluster on port 5432
          ansible.builtin.lineinfile:
            path: /etc/postgresql-common/createcluster.d/patroni.conf
            line: create_main_cluster = false
            create: true
            mode: "0644"

        - name: Install PostgreSQL
          ansible.builtin.apt:
            name: "{{ patroni_postgresql_packages | default('postgresql') }}"
            cache_valid_time: 86400

        - name: Copy the agent's package
          ansible.builtin.copy:
            src: "{{ patroni_package | default(lookup('fileglob', playbook_dir ~ '/../../target/debian/*.deb')) }}"
            dest: /var/cache/patroni.deb
            mode: "0644"

        - name: Install the agent
          ansible.builtin.apt:
            deb: /var/cache/patroni.deb

    # no_log also hides errors, so separate tasks report them.
    - name: Create the cluster
      ansible.builtin.command: patroni init --name {{ patroni_cluster }} --format json {{ patroni_init_options | default('') }}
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
        cmd: patroni join {{ cluster.peer }} - --wait 120 --format json {{ patroni_join_options | default('') }}
        stdin: "{{ cluster.token }}"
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
